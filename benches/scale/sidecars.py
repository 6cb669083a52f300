"""Starts three voters and an agent. Clients use the first voter, a follower, or its agent."""

import json
import resource
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import cluster
from connection import Connection

KINDS = ("member", "agent")
# With the default limits of a rule, the larger sizes would measure refusals.
RULE_LIMITS = {"max_rate": 1_000_000, "max_leases": 100_000, "max_bytes": "1GiB"}


@dataclass
class Sidecars:
    programs: Path
    directory: Path
    sockets: dict[str, str]
    etcd_url: str
    pids: list[int]


@contextmanager
def start(programs: Path) -> Iterator[Sidecars]:
    # Each watcher and waiter has a connection.
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))

    with tempfile.TemporaryDirectory(prefix="scale") as name:
        home = Path(name, "cluster")
        with cluster.dev(programs / "quorumd", home, "--agent"):
            described = json.loads((home / "cluster.json").read_text())
            nodes, agent = described["nodes"], described["agent"]
            _configure(Path(agent["config"]), nodes[0]["socket"], leader=nodes[1]["name"])

            sockets = {"member": nodes[0]["socket"], "agent": agent["socket"]}
            pids = [daemon["pid"] for daemon in [*nodes, agent]]
            yield Sidecars(programs, Path(name), sockets, nodes[0]["etcd"], pids)


def _configure(config: Path, socket: str, leader: str) -> None:
    # The rule is the end of the file.
    with config.open("a") as file:
        file.writelines(f"      {name}: {value}\n" for name, value in RULE_LIMITS.items())
    with closing(Connection(Path(socket))) as member:
        member.call("POST", "/v1/reload")
        member.call("POST", "/v1/leader?timeout=15s", json.dumps({"to": leader}).encode())
