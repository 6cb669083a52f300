"""The pytest fixture `quorumd_client`. pytest loads this module when the package is installed."""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ._blocking import Client

_START_WITHIN = 60.0


@pytest.fixture
def quorumd_client(monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of an empty one-node cluster for this test. QUORUMD_SOCKET names its socket.

    The daemon is the program in the variable QUORUMD, or else `quorumd` on PATH.
    """
    wanted = os.environ.get("QUORUMD") or "quorumd"
    if not (program := shutil.which(wanted)):
        pytest.fail(
            f"{wanted} was not found: install it, or set QUORUMD to its path", pytrace=False
        )
    # pytest's `tmp_path` can be too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="quorumd") as directory:
        home, log = Path(directory, "c"), Path(directory, "log")
        with log.open("w") as output:
            command = [program, "dev", "--voters=1", f"--dir={home}"]
            daemon = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        try:
            give_up = time.monotonic() + _START_WITHIN
            while not (home / "cluster.json").exists():
                if daemon.poll() is not None or time.monotonic() > give_up:
                    pytest.fail(f"`quorumd dev` did not start:\n{log.read_text()}", pytrace=False)
                time.sleep(0.01)
            with Client(home / "n1/quorumd.sock") as client:
                monkeypatch.setenv("QUORUMD_SOCKET", client.socket)
                yield client
        finally:
            daemon.terminate()
            daemon.wait()
