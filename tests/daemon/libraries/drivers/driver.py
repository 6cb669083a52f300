"""The driver of the Python library. mod.rs describes its commands and reports."""

import asyncio
import os
import sys
import time
from collections.abc import Coroutine
from typing import Any

import quorumd

GRACE = 0.5
HAS_PID = os.environ["QUORUMD_DRIVER"] == "pid"
client = quorumd.AsyncClient(retry_for=60)
client = client.with_pid() if HAS_PID else client


def say(call: str, report: str, at: float | None = None) -> None:
    os.write(1, f"{int((at or time.time()) * 1000)} {call} {report}\n".encode())


class Call:
    def __init__(self, id: str) -> None:
        self.id = id
        self.is_finished = self.is_cancelled = False
        self.tasks: list[asyncio.Task[Any]] = []

    async def work(self, hold: quorumd.AsyncHold | quorumd.AsyncLeadership) -> None:
        self.is_finished, self.fence, step = False, hold.fence(), "works"
        say(self.id, f"began {hold.token}")
        while not self.is_finished:
            at = time.time()
            say(self.id, f"{step} {int(hold.remaining() * 1000)}", at)
            try:
                await asyncio.sleep(0.05)
            except asyncio.CancelledError:
                step = "stops"
        say(self.id, "ended")
        if self.is_cancelled:
            raise asyncio.CancelledError

    async def run(self, verb: str, name: str, ttl: float, slots: int) -> None:
        if verb == "lock":
            # Without `pid`, the lock is to behave as in Go and Node, even on a member.
            async with client.lock(
                name, ttl=ttl, grace=GRACE, slots=slots, outlives_process=not HAS_PID
            ) as hold:
                await self.work(hold)
        elif verb == "lead":
            await client.candidate(name).run(self.work, grace=GRACE, ttl=ttl)
        else:
            async with client.mirror(name, stale_after=1) as mirror:
                async for state in mirror:
                    pairs = sorted(f"{key}={it.decode()}" for key, it in state.values.items())
                    say(self.id, f"is {'stale' if state.stale else 'current'} {','.join(pairs)}")

    def start(self, word: str, what: Coroutine[Any, Any, Any], words: dict[type, str]) -> None:
        def report(task: asyncio.Task[Any]) -> None:
            error = "cancelled" if task.cancelled() else task.exception()
            say(self.id, f"{word} {words.get(type(error), repr(error))}")

        self.tasks.append(asyncio.create_task(what))
        self.tasks[-1].add_done_callback(report)


async def main() -> None:
    calls: dict[str, Call] = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        id, verb, *rest = line.split()
        call = calls.setdefault(id, Call(id))
        if verb == "cancel":
            call.is_cancelled = True
            call.tasks[0].cancel()
        elif verb == "finish":
            call.is_finished = True
        elif verb == "write":
            written = client.put(rest[0], "", fence=call.fence)
            call.start("write", written, {type(None): "admitted", quorumd.LockNotHeld: "refused"})
        else:
            ran = call.run(verb, rest[0], int(rest[1]) / 1000, int(rest[2]))
            call.start("returned", ran, {type(None): "ok", quorumd.HoldLost: "lost"})
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
