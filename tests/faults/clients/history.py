"""Records the events of ../history.rs."""

import json
import os
import time

HISTORY = os.open(os.environ["FAULTS_HISTORY"], os.O_WRONLY | os.O_APPEND)


def now() -> int:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW) // 1000


def record(kind: str, **fields: object) -> None:
    host, event = os.environ["FAULTS_HOST"], {kind: fields}
    line = json.dumps({"at": now(), "host": host, "pid": os.getpid(), "event": event})
    os.write(HISTORY, f"\n{line}".encode())
