"""Counts the context switches of daemons that run as in production, on all processors and a disk.

These counts depend on the kernel, the disk and other programs, so nothing checks them.
"""

import time
from collections.abc import Callable
from pathlib import Path

import cluster
from cluster import Cluster, Daemon
from loads import Passes

COUNTED_PASSES = 5
# After its start, a daemon polls for a while to see whether its cluster is complete.
SETTLE_SECONDS = 10
IDLE_SECONDS = 30


def per_operation(program: Path, directory: Path, load: Callable[[Cluster], Passes]) -> float:
    with cluster.start(program, directory) as running:
        passes = load(running)
        next(passes)
        before = sum(map(Daemon.context_switches, running.daemons))
        operations = sum(next(passes) for _ in range(COUNTED_PASSES))
        return (sum(map(Daemon.context_switches, running.daemons)) - before) / operations


def idle_per_second(program: Path, directory: Path) -> dict[str, float]:
    """Returns the wake-ups of a daemon in each role."""
    with cluster.start(program, directory, learners=1) as running:
        daemons = {
            "leader": running.leader,
            "follower": running.followers[0],
            "learner": running.learners[0],
        }
        time.sleep(SETTLE_SECONDS)
        before = {role: daemon.context_switches() for role, daemon in daemons.items()}
        time.sleep(IDLE_SECONDS)
        return {
            role: (daemon.context_switches() - before[role]) / IDLE_SECONDS
            for role, daemon in daemons.items()
        }
