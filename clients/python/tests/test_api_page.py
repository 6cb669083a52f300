"""Runs the code of docs/reference/api.md: a client that is generated from docs/openapi.yaml."""

import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from harness import PATIENCE, Node, members_only, needs

DOCS = Path(__file__).parents[3] / "docs"
# A new block fails here until it has a test.
[GENERATED] = re.findall(
    "```python\n(.*?)```", (DOCS / "reference/api.md").read_text(encoding="utf-8"), re.DOTALL
)
SOCKET = "/run/quorumd/quorumd.sock"

MORE_REQUESTS = """
from quorumd_api.api.keys import restore_backup, save_backup
from quorumd_api.api.leases import get_lease
from quorumd_api.api.locks import get_lock, release_lock

assert held.token > 2**32, held
assert get_lock.sync("deploy", client=client).holders[0].token == held.token
assert get_lease.sync(held.lease, client=client).valid_for_ms > 0
busy = acquire_lock.sync("deploy", client=client, body=AcquireRequest(bind=Bind.PROCESS, wait="0s"))
assert (busy.code, busy.holders[0].token) == ("lock_held", held.token), busy
assert release_lock.sync("deploy", client=client, token=held.token).revision > held.token

def put(value, **condition):
    return put_key.sync("a/../ b?", client=client, body=File(io.BytesIO(value)), **condition)

def get(key="a/../ b?"):
    return get_key.sync(key, client=client)

assert get().code == "key_not_found"
written = put(b"first", if_none_match="*")
assert put(b"again", if_none_match="*").code == "precondition_failed"
for value in b"", b'{"key": 1}', b"\\xff\\0\\n":
    written = put(value, if_match=f'"{written.mod_revision}"')
    assert get().payload.read() == value
backup = save_backup.sync(client=client)
put(b"later")
assert restore_backup.sync(client=client, body=backup).keys == 3
assert (get().payload.read(), get("restored").payload.read()) == (value, b"yes")
"""


@unittest.skipIf(sys.version_info < (3, 11), "the generator needs Python 3.11")
@needs("openapi_python_client")
@members_only("administration")
class GeneratedClient(unittest.TestCase):
    def python(self, directory: str, *arguments: str) -> str:
        command = [sys.executable, *arguments]
        ran = subprocess.run(
            command, cwd=directory, capture_output=True, text=True, timeout=PATIENCE
        )
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
        return ran.stdout + ran.stderr

    def test_it_writes_reads_and_locks_after_a_restore(self) -> None:
        node = Node("alone", "init")
        self.addCleanup(node.process.kill)
        node.client.put("restored", "yes")
        node.client.restore(b"".join(node.client.backup()))
        with tempfile.TemporaryDirectory() as directory:
            # The hooks only format the code.
            Path(directory, "config.yaml").write_text("post_hooks: []")
            said = self.python(
                directory,
                *("-m", "openapi_python_client", "generate", f"--path={DOCS}/openapi.yaml"),
                *("--meta=none", "--output-path=quorumd_api", "--config=config.yaml"),
            )
            omitted = re.findall("^(?:WARNING|Unable to parse) .*", said, re.MULTILINE)
            self.assertEqual(omitted, [], said)
            code = GENERATED.replace(SOCKET, str(node.socket)) + MORE_REQUESTS
            self.assertEqual(self.python(directory, "-c", code), "b'blue'\n")
