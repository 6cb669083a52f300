"""Keeps the counts that later changes are compared with, for each processor architecture."""

import json
import platform
from pathlib import Path

FILE = Path(__file__).with_name("recorded.json")
RISE_MAX = 0.05

Counts = dict[str, dict[str, float]]


def load() -> Counts:
    by_architecture: dict[str, Counts] = json.loads(FILE.read_text())
    return by_architecture.get(platform.machine(), {})


def update(counted: Counts) -> None:
    by_architecture = json.loads(FILE.read_text())
    by_architecture[platform.machine()] = load() | counted
    FILE.write_text(json.dumps(by_architecture, indent=2) + "\n")


def risen(recorded: Counts, counted: Counts) -> list[str]:
    """Describes each count that exceeds its recorded value by more than the limit."""
    findings = []
    for row, counts in counted.items():
        for name, value in counts.items():
            before = recorded.get(row, {}).get(name)
            if before is None:
                findings.append(f"{row}: the {name} are not recorded")
            elif value > before * (1 + RISE_MAX):
                findings.append(f"{row}: the {name} rose from {before:,} to {value:,.2f}")
    return findings
