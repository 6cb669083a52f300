"""Counts the work of real daemons with callgrind.

The counts repeat because the order of events does. All processes share one processor at real-time
priority, so a thread runs until it waits. The client has the higher priority, and has sent a whole
batch before a daemon reads any of it. The disk is in memory, and timers rarely expire.
"""

import os
import re
import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import cluster
from cluster import Cluster
from connection import Failure
from loads import Passes

MEMORY_DISK = Path("/dev/shm")
RARE_HEARTBEATS = 'raft: {heartbeat_interval: "500ms"}\n'
DAEMON_PRIORITY = 1
CLIENT_PRIORITY = 2
# Periodic tasks run by the real clock and only add work, so the cheapest pass is the most exact.
PASSES = 3
PROFILE = "callgrind.out"
# valgrind counts `rep movsb` as one instruction for each byte, so glibc must copy in another way.
TUNABLES = [f"glibc.cpu.x86_rep_{name}_threshold={2**30}" for name in ("movsb", "stosb")]
VALGRIND = [
    *("valgrind", "--tool=callgrind", f"--callgrind-out-file={PROFILE}"),
    *("--instr-atstart=no", "--collect-systime=yes", "--vgdb-prefix=vgdb"),
    # The status is copied by the clock, so its share would depend on the machine's speed.
    *("--toggle-collect=*::refresh_status", "--collect-atstart=yes"),
    *("--compress-strings=no", "--compress-pos=no"),
]

# The functions of mimalloc that Rust's allocator calls.
ALLOCATORS = re.compile(r"mi_(malloc|zalloc|realloc)(_aligned)?\b")
# Reading a clock is a system call only under valgrind.
CLOCKS = re.compile(r"clock_gettime|gettimeofday")


def has_real_time() -> bool:
    """Returns true if this process may use real-time priority."""
    probe = ["chrt", "--fifo", str(CLIENT_PRIORITY), "true"]
    return subprocess.run(probe, stderr=subprocess.DEVNULL).returncode == 0


def count(program: Path, load: Callable[[Cluster], Passes], keep: Path | None) -> dict[str, float]:
    """Returns the work of all daemons for one operation. Copies their profiles to `keep`."""
    with (
        _wrapper() as wrapper,
        _one_processor(),
        cluster.start(program, MEMORY_DISK, settings=RARE_HEARTBEATS, wrapper=wrapper) as running,
        _real_time(running),
    ):
        passes = load(running)
        next(passes)
        _command(running, "instrumentation on")
        counts = [_count_pass(running, passes, number, keep) for number in range(1, PASSES + 1)]

    if not counts[0]["allocations"]:
        raise Failure(f"{program} has no symbols: build it with CARGO_PROFILE_DIST_STRIP=none")
    return min(counts, key=lambda it: it["instructions"])


def _count_pass(
    running: Cluster, passes: Passes, number: int, keep: Path | None
) -> dict[str, float]:
    _command(running, "zero")
    operations = next(passes)
    _command(running, "dump")

    totals: Counter[str] = Counter()
    for index, daemon in enumerate(running.daemons):
        profile = daemon.directory / f"{PROFILE}.{number}"
        totals.update(read_profile(profile))
        if keep:
            keep.mkdir(parents=True, exist_ok=True)
            shutil.copy(profile, keep / f"{PROFILE}.pass{number}.daemon{index}")
    return {name: total / operations for name, total in totals.items()}


@contextmanager
def _wrapper() -> Iterator[list[str]]:
    """Yields the command that runs a daemon."""
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory) / "slow_clock.so"
        source = Path(__file__).with_name("slow_clock.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
        yield ["env", f"LD_PRELOAD={library}", f"GLIBC_TUNABLES={':'.join(TUNABLES)}", *VALGRIND]


@contextmanager
def _one_processor() -> Iterator[None]:
    """Daemons inherit this, and then start the same number of threads on every machine."""
    processors = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {max(processors)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, processors)


@contextmanager
def _real_time(running: Cluster) -> Iterator[None]:
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(CLIENT_PRIORITY))
    try:
        for daemon in running.daemons:
            for thread in daemon.threads():
                # A thread for blocking work ends when it is idle.
                with suppress(ProcessLookupError):
                    priority = os.sched_param(DAEMON_PRIORITY)
                    os.sched_setscheduler(int(thread.name), os.SCHED_FIFO, priority)
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


def _command(running: Cluster, command: str) -> None:
    for daemon in running.daemons:
        vgdb = ["vgdb", "--vgdb-prefix=vgdb", f"--pid={daemon.process.pid}", *command.split()]
        result = subprocess.run(vgdb, cwd=daemon.directory, capture_output=True, text=True)
        if result.returncode != 0:
            raise Failure(f"`{' '.join(vgdb)}` has failed: {result.stderr}")


def read_profile(path: Path) -> Counter[str]:
    """Sums up a profile. See "Callgrind Format Specification" in valgrind's manual."""
    totals = Counter({"instructions": 0, "allocations": 0, "system calls": 0})
    function = callee = ""
    lines = iter(path.read_text().splitlines())
    for line in lines:
        if line.startswith("fn="):
            function = line.removeprefix("fn=")
        elif line.startswith("cfn="):
            callee = line.removeprefix("cfn=")
        elif line.startswith("calls="):
            if ALLOCATORS.match(callee) and not function.startswith(("mi_", "_mi_")):
                totals["allocations"] += int(line.removeprefix("calls=").split()[0])
            # The next line repeats the callee's costs.
            next(lines)
        elif line[:1].isdigit():
            # A position, then the costs, of which trailing zeros are left out.
            _, instructions, system_calls, *_ = [*map(int, line.split()), 0, 0]
            totals["instructions"] += instructions
            if not CLOCKS.search(function):
                totals["system calls"] += system_calls
    return totals
