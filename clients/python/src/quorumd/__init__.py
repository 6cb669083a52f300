"""A client of the quorumd daemon on this host.

    client = quorumd.Client()
    with client.lock("deploy") as hold:
        client.put("app/version", "2", fence=hold.fence())

`AsyncClient` has the same methods for asyncio. `quorumd.messages` has the types of all responses.
"""

from . import _linux, messages  # noqa: F401 (the first import checks the system)
from ._acquire import AsyncAcquiring, HoldOptions
from ._blocking import (
    Acquiring,
    Candidate,
    Client,
    Hold,
    Leadership,
    Registration,
    Stream,
    TimedLock,
    Watch,
)
from ._call import ReadOptions, WriteOptions
from ._candidate import AsyncCandidate, Step
from ._child import RunOptions
from ._client import AsyncClient
from ._errors import (
    BarrierIncomplete,
    Broken,
    Compacted,
    Connect,
    Error,
    Forbidden,
    HoldLost,
    Invalid,
    LeaseNotFound,
    LockHeld,
    LockNotHeld,
    PreconditionFailed,
    Problem,
    TimedOut,
    Unexpected,
)
from ._fence import Fence
from ._hold import AsyncHold, HoldNote
from ._leadership import AsyncLeadership
from ._registration import AsyncRegistration
from ._stream import AsyncStream
from ._timed import AsyncTimedLock
from ._txn import Compare, Delete, Get, Put, TxnOperation
from ._wait import now
from ._watch import AsyncWatch
from .messages import (
    Changes,
    Interrupted,
    Leader,
    Loss,
    Progress,
    Record,
    Resync,
    Snapshot,
    Synced,
    WatchEvent,
    WatchMessage,
)

__all__ = [
    "Acquiring",
    "AsyncAcquiring",
    "AsyncCandidate",
    "AsyncClient",
    "AsyncHold",
    "AsyncLeadership",
    "AsyncRegistration",
    "AsyncStream",
    "AsyncTimedLock",
    "AsyncWatch",
    "BarrierIncomplete",
    "Broken",
    "Candidate",
    "Changes",
    "Client",
    "Compacted",
    "Compare",
    "Connect",
    "Delete",
    "Error",
    "Fence",
    "Forbidden",
    "Get",
    "Hold",
    "HoldLost",
    "HoldNote",
    "HoldOptions",
    "Interrupted",
    "Invalid",
    "Leader",
    "Leadership",
    "LeaseNotFound",
    "LockHeld",
    "LockNotHeld",
    "Loss",
    "PreconditionFailed",
    "Problem",
    "Progress",
    "Put",
    "ReadOptions",
    "Record",
    "Registration",
    "Resync",
    "RunOptions",
    "Snapshot",
    "Step",
    "Stream",
    "Synced",
    "TimedLock",
    "TimedOut",
    "TxnOperation",
    "Unexpected",
    "Watch",
    "WatchEvent",
    "WatchMessage",
    "WriteOptions",
    "messages",
    "now",
]
