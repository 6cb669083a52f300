"""Keeps the counts that later changes are compared with, for each processor architecture."""

import json
import platform
from pathlib import Path

FILE = Path(__file__).with_name("recorded.json")
CHANGE_MAX = 0.05

Counts = dict[str, dict[str, float]]


def load() -> Counts:
    by_architecture: dict[str, Counts] = json.loads(FILE.read_text())
    return by_architecture.get(platform.machine(), {})


def update(counted: Counts) -> None:
    by_architecture = json.loads(FILE.read_text())
    by_architecture[platform.machine()] = load() | counted
    FILE.write_text(json.dumps(by_architecture, indent=2) + "\n")


def differences(recorded: Counts, counted: Counts) -> list[str]:
    """Describes each count that has left its recorded value by more than the limit.

    A fall counts too, because a gain that is not recorded could be lost again unnoticed.
    """
    findings = []
    for row, counts in counted.items():
        for name, value in counts.items():
            before = recorded.get(row, {}).get(name)
            if before is None:
                findings.append(f"{row}: the {name} are not recorded")
            elif abs(value - before) > before * CHANGE_MAX:
                verb = "rose" if value > before else "fell"
                findings.append(f"{row}: the {name} {verb} from {before:,} to {value:,}")
    return findings
