"""Counts the work that three daemons do for one request.

docs/internals/benchmark-methods.md has the method.
"""

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path

import callgrind
import recorded
import switches
from connection import Failure
from loads import LOADS
from recorded import Counts

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
NEEDS_REAL_TIME = "counting needs real-time priority: run as root, with CAP_SYS_NICE"
# How often a timer is set depends on the time, so the system calls vary by a few percent.
REPEATABLE = ["instructions", "allocations"]
IDLE = "idle"
ROWS = [*LOADS, IDLE]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 benches/work", description=__doc__)
    parser.add_argument("--quorumd", type=Path, metavar="PATH", help="count this daemon")
    parser.add_argument("--only", action="append", metavar="TEXT", help="select rows by name")
    parser.add_argument("--profiles", type=Path, metavar="DIR", help="keep callgrind's profiles")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--check", action="store_true", help="fail if a count has changed by 5 %%")
    mode.add_argument("--record", action="store_true", help="update recorded.json")
    return parser.parse_args()


def build() -> Path:
    """Builds the daemon as for the package, but with the symbols that callgrind needs."""
    command = ["packaging/build-program", "quorumd", "dist"]
    environment = {**os.environ, "CARGO_PROFILE_DIST_STRIP": "none"}
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    return TARGET / "dist" / "quorumd"


def count_repeatable(program: Path, rows: list[str], profiles: Path | None) -> Counts:
    print("| per operation | instructions | allocations | system calls |\n|---|--:|--:|--:|")
    counted = {}
    for row in rows:
        keep = profiles / row.replace(",", "").replace(" ", "-") if profiles else None
        counts = callgrind.count(program, LOADS[row], keep)
        counted[row] = {name: round(counts[name], 2) for name in REPEATABLE}
        cells = f"{counts['instructions']:,.0f} | {counts['allocations']:.1f}"
        print(f"| {row} | {cells} | {counts['system calls']:.2f} |", flush=True)
    return counted


def count_switches(program: Path, rows: list[str]) -> None:
    directory = TARGET / "tmp"
    directory.mkdir(parents=True, exist_ok=True)
    print("\n| | context switches |\n|---|--:|")
    for row in rows:
        if row == IDLE:
            for role, wakeups in switches.idle_per_second(program, directory).items():
                print(f"| idle {role}, per second | {wakeups:.1f} |", flush=True)
        else:
            count = switches.per_operation(program, directory, LOADS[row])
            print(f"| {row} | {count:.2f} |", flush=True)


def select(texts: list[str]) -> list[str]:
    for text in texts:
        if not any(text in row for row in ROWS):
            raise Failure(f"no row contains {text!r}. The rows are: {'; '.join(ROWS)}")
    return [row for row in ROWS if any(text in row for text in texts)]


def obstacle_to_check() -> str | None:
    if not callgrind.has_real_time():
        return NEEDS_REAL_TIME
    return None if recorded.load() else "no counts are recorded for this architecture"


def main() -> None:
    arguments = parse_arguments()
    rows = select(arguments.only or ROWS)
    repeatable_rows = [row for row in rows if row != IDLE]
    if arguments.quorumd and not arguments.quorumd.is_file():
        raise Failure(f"{arguments.quorumd} is not a file")
    if (arguments.check or arguments.record) and not repeatable_rows:
        raise Failure("the wake-ups of an idle daemon are neither checked nor recorded")

    if arguments.check and (obstacle := obstacle_to_check()):
        print(f"NOT TESTED: the work per request: {obstacle}")
        return
    if repeatable_rows and not callgrind.has_real_time():
        raise Failure(NEEDS_REAL_TIME)

    program = arguments.quorumd.resolve() if arguments.quorumd else build()
    counted = count_repeatable(program, repeatable_rows, arguments.profiles)
    if arguments.record:
        recorded.update(counted)
    elif not arguments.check:
        count_switches(program, rows)
    elif findings := recorded.differences(recorded.load(), counted):
        advice = "Find the cause with --profiles. To accept the change, run again with --record."
        raise Failure("\n".join([*findings, advice]))


# Both signals raise KeyboardInterrupt, which stops the daemons and removes their files.
signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    main()
except KeyboardInterrupt:
    sys.exit("interrupted")
except (Failure, OSError, subprocess.CalledProcessError) as error:
    sys.exit(f"error: {error}")
