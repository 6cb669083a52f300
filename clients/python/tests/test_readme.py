"""Runs the code of the documentation."""

import asyncio
import contextlib
import io
import os
import re
from pathlib import Path
from typing import Any
from unittest import mock

from harness import Case


class Enough(Exception):
    """Ends a loop that would run forever."""


class Readme(Case):
    def test_every_block_runs(self) -> None:
        page = (Path(__file__).parents[1] / "README.md").read_text(encoding="utf-8")
        application = mock.Mock(side_effect=Enough)
        names: dict[str, Any] = dict.fromkeys(["configure", "handle", "work"], application)
        environment = mock.patch.dict(os.environ, QUORUMD_SOCKET=str(self.node.socket))
        with environment, contextlib.redirect_stdout(io.StringIO()):
            for block in re.findall("```python\n(.*?)```", page, re.DOTALL):
                with contextlib.suppress(Enough):
                    exec(block, names)
            self.assertRaises(Enough, asyncio.run, names["main"]())
        application.assert_called_with({"app/color": b"BLUE", "app/owner": b"web1"})
        self.assertEqual((application.call_count, self.value("stock/x")), (4, b"4"))
