"""Runs one load at one size, through one interface and sidecar.

All clients have the same methods, as far as their interface offers the feature, so each load is
written once. `over_http.Http` describes the methods.
"""

import reprlib
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from connection import Failure
from inputs import Inputs
from libraries import GO_CLIENT, NODE_CLIENT
from meter import Cost, Meter, ended_children_ms, settle
from over_http import Etcd, Http
from processes import Etcdctl, Library, Processes, Quorumctl
from sidecars import KINDS, Sidecars

INTERFACES = ("http", "quorumctl", "python", "rust", "go", "node", "etcd", "etcdctl")
RUST_CLIENT = "examples/scale_client"
PYTHON_CLIENT = Path(__file__).with_name("client.py")


class Trial:
    """What a load works with."""

    def __init__(
        self,
        sidecars: Sidecars,
        interface: str,
        sidecar: str,
        size: int,
        seed: int,
        cleanup: ExitStack,
    ) -> None:
        self.n = size
        self.inputs = Inputs(seed)
        self.cleanup = cleanup
        self.directory = Path(tempfile.mkdtemp(prefix="t", dir=sidecars.directory))
        self.name = self.directory.name
        self.prefix = f"{self.name}/"
        self.cost: Cost | None = None
        self._daemons = sidecars.pids
        self.processes = Processes(self.directory, self.cleanup)

        # These two prepare the store and check the results.
        self.admin = Http(sidecars.sockets["member"], self.cleanup)
        self.admin_ctl = Quorumctl(self.processes, sidecars.programs, sidecars.sockets["member"])
        self.client = self._connect(sidecars, interface, sidecars.sockets[sidecar])

    def _connect(self, sidecars: Sidecars, interface: str, socket: str) -> Any:
        match interface:
            case "http":
                return Http(socket, self.cleanup)
            case "quorumctl":
                return Quorumctl(self.processes, sidecars.programs, socket)
            case "python":
                return Library(self.processes, sys.executable, PYTHON_CLIENT, socket)
            case "rust":
                return Library(self.processes, sidecars.programs / RUST_CLIENT, socket)
            case "go":
                return Library(self.processes, sidecars.programs / GO_CLIENT, socket)
            case "node":
                return Library(self.processes, "node", sidecars.programs / NODE_CLIENT, socket)
            case "etcd":
                return Etcd(sidecars.etcd_url, self.cleanup)
            case _:
                return Etcdctl(self.processes, sidecars.etcd_url)

    def fill(self, count: int) -> dict[str, str]:
        """Stores new keys below the prefix, and returns them."""
        pairs = self.inputs.pairs(self.prefix, count)
        self.admin.store(pairs)
        return pairs

    def expect_stored(self, pairs: dict[str, str]) -> None:
        expect("the stored keys", self.admin.list_keys(self.prefix), pairs)

    @contextmanager
    def measured(self) -> Iterator[None]:
        running, peaks = self.processes.running, self.processes.peaks_mb
        settle(self._daemons + running)
        peaks.clear()
        daemons, clients, commands_ms = Meter(self._daemons), Meter(running), ended_children_ms()
        yield
        settle(self._daemons + running)

        client_ms = client_mb = None
        if running or peaks:
            client_ms = clients.cpu_ms() + ended_children_ms() - commands_ms
            client_mb = clients.growth_mb() + max(peaks, default=0)
        self.cost = Cost(daemons.cpu_ms(), daemons.growth_mb(), client_ms, client_mb)


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: expected {reprlib.repr(wanted)}, but got {reprlib.repr(found)}")


def sidecars_of(interface: str) -> tuple[str, ...]:
    return ("member",) if interface.startswith("etcd") else KINDS


def require_programs(folder: Path, interfaces: set[str]) -> None:
    needed = [folder / "quorumd", folder / "quorumctl", "time"]
    needed += [folder / RUST_CLIENT] if "rust" in interfaces else []
    needed += sorted(interfaces & {"etcdctl", "go", "node"})
    for program in needed:
        if not shutil.which(str(program)):
            raise Failure(f"{program} is missing: see docs/internals/benchmark-methods.md#growth")


def run(
    load: Callable[[Trial], None],
    sidecars: Sidecars,
    interface: str,
    sidecar: str,
    size: int,
    seed: int,
) -> Cost:
    with ExitStack() as cleanup:
        trial = Trial(sidecars, interface, sidecar, size, seed, cleanup)
        load(trial)
        # The next trial may use the same cluster.
        trial.admin.delete_prefix(trial.prefix)
    assert trial.cost, "each load measures something"
    return trial.cost
