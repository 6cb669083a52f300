"""Measures the CPU time and memory of each feature, at a usual size and at ten times that.

docs/internals/benchmark-methods.md has the method.
"""

import argparse
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from http.client import HTTPException
from pathlib import Path
from subprocess import SubprocessError

# The other benchmark in Python provides `cluster` and `connection`.
sys.path.append(str(Path(__file__).resolve().parents[1] / "work"))

import libraries
import sidecars
import trial
from connection import Failure
from meter import FLOORS, Cost
from rows import ROWS, Row
from sidecars import Sidecars

FACTOR = 10
RATIO_MAX = 15
HEADINGS = ["daemons, CPU ms", "daemons, MB", "client, CPU ms", "client, MB"]
ERRORS = (Failure, HTTPException, OSError, SubprocessError)

Case = tuple[Row, str, str]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 benches/scale", description=__doc__)
    add = parser.add_argument
    add("programs", type=Path, help="has quorumd, quorumctl and examples/scale_client")
    add("--only", action="append", metavar="TEXT", help="select rows by name")
    add("--interface", action="append", choices=trial.INTERFACES, help="select interfaces")
    add("--sidecar", action="append", choices=sidecars.KINDS, help="select sidecars")
    add("--scale", type=float, default=1, metavar="FACTOR", help="multiply all sizes")
    add("--seed", type=int, default=1, help="choose other inputs")
    add("--one-cluster", action="store_true", help="start only one cluster, for a quick check")
    return parser.parse_args()


def select(arguments: argparse.Namespace) -> Iterator[Case]:
    for text in arguments.only or []:
        if not any(text in row.name for row in ROWS):
            names = "; ".join(dict.fromkeys(row.name for row in ROWS))
            raise Failure(f"no row contains {text!r}. The rows are: {names}")

    for row in ROWS:
        if not any(text in row.name for text in arguments.only or [""]):
            continue
        for interface in row.interfaces.split():
            for sidecar in arguments.sidecar or sidecars.KINDS:
                is_offered = sidecar in row.sidecars and sidecar in trial.sidecars_of(interface)
                if is_offered and interface in (arguments.interface or trial.INTERFACES):
                    yield row, interface, sidecar


def cell(usual: float | None, large: float | None, floor: float) -> tuple[str, bool]:
    """Returns the text for two figures, and whether their ratio is too high."""
    if usual is None or large is None:
        return "–", False
    ratio = max(large, floor) / max(usual, floor)
    text = f"{usual:,.1f} / {large:,.1f} = {ratio:.1f}"
    return (f"**{text} !**", True) if ratio > RATIO_MAX else (text, False)


def compare(measure: Callable[[int], Cost], size: int) -> tuple[str, bool]:
    """Returns the cells of a row, and whether the row needs attention."""
    try:
        usual, large = measure(size), measure(FACTOR * size)
    # The last two mean that a response was not understood.
    except (*ERRORS, LookupError, ValueError) as error:
        reason = " ".join(str(error).split())
        return f"**{type(error).__name__}:** {reason[:400]} | | |", True
    cells = [cell(*figures) for figures in zip(usual, large, FLOORS, strict=True)]
    return " | ".join(text for text, _ in cells), any(is_marked for _, is_marked in cells)


def main() -> None:
    arguments = parse_arguments()
    programs = arguments.programs.resolve()
    cases = list(select(arguments))
    if not cases:
        raise Failure("no selected row has such an interface and sidecar")
    interfaces = {interface for _, interface, _ in cases}
    trial.require_programs(programs, interfaces)
    libraries.build(programs, interfaces)

    print(f"| feature | interface | sidecar | n | {' | '.join(HEADINGS)} |")
    print("|---|---|---|--:|--:|--:|--:|--:|")
    marked = 0
    with ExitStack() as cleanup:
        shared = cleanup.enter_context(sidecars.start(programs)) if arguments.one_cluster else None

        def measure(case: Case, size: int) -> Cost:
            row, interface, sidecar = case
            with ExitStack() as own:
                running: Sidecars = shared or own.enter_context(sidecars.start(programs))
                return trial.run(row.load, running, interface, sidecar, size, arguments.seed)

        for case in cases:
            row, interface, sidecar = case
            size = max(2, round(row.size * arguments.scale))
            cells, is_marked = compare(partial(measure, case), size)
            print(f"| {row.name} | {interface} | {sidecar} | {size:,} | {cells} |", flush=True)
            marked += is_marked

    if marked:
        raise Failure(f"{marked} of {len(cases)} rows failed, or have a ratio above {RATIO_MAX}")


# Both signals raise KeyboardInterrupt, which stops the daemons and removes their files.
signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    main()
except KeyboardInterrupt:
    sys.exit("interrupted")
except ERRORS as error:
    sys.exit(f"error: {error}")
