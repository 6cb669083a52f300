"""Keys, transactions and watches."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from .._errors import Error


@dataclass(frozen=True, kw_only=True)
class Record:
    """A key. `value` is empty if it was left out, as with `keys_only`."""

    key: str
    value: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: str | None = None

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


@dataclass(frozen=True, kw_only=True)
class ListAnswer:
    """A page of keys. If `more` is set, the next one begins after the last key."""

    revision: int
    count: int
    keys: list[Record] = field(default_factory=list)
    more: bool = False


@dataclass(frozen=True, kw_only=True)
class PutAnswer:
    """A key after it was set."""

    key: str
    revision: int
    create_revision: int
    mod_revision: int
    version: int


@dataclass(frozen=True, kw_only=True)
class DeleteAnswer:
    """How many keys were deleted."""

    deleted: int
    revision: int


@dataclass(frozen=True, kw_only=True)
class KeyChange:
    """Who changed a key, when, and to what. `value` is None if the change deleted the key."""

    revision: int
    kind: str
    value: bytes | None = None
    lease: str | None = None
    time_ms: int | None = None
    node: str | None = None
    uid: int | None = None

    @staticmethod
    def _reshape(document: dict[str, Any]) -> dict[str, Any]:
        return {**document, "kind": document["type"]}


@dataclass(frozen=True, kw_only=True)
class LogAnswer:
    """The changes of a key, the newest first. If `more` is set, older ones are remembered too."""

    changes: list[KeyChange]
    more: bool
    revision: int


@dataclass(frozen=True, kw_only=True)
class Undone:
    """The key has the value of revision `value_of` again, or is deleted if that is None."""

    revision: int
    value_of: int | None


@dataclass(frozen=True, kw_only=True)
class TxnResult:
    """The result of one operation. The fields of the other kinds are 0 or empty."""

    kind: Literal["delete", "get", "put"]
    deleted: int = 0
    count: int = 0
    keys: list[Record] = field(default_factory=list)
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0

    @staticmethod
    def _reshape(document: dict[str, Any]) -> dict[str, Any]:
        [(kind, fields)] = document.items()
        return {**fields, "kind": kind}


@dataclass(frozen=True, kw_only=True)
class TxnAnswer:
    """The outcome of a transaction. It is true if the comparisons held."""

    succeeded: bool
    revision: int
    results: list[TxnResult] = field(default_factory=list)

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, kw_only=True)
class WatchEvent(Record):
    """The change of one key. A deleted key has no value and no revisions."""

    kind: Literal["delete", "put"]
    prev: Record | None = None

    @staticmethod
    def _reshape(document: dict[str, Any]) -> dict[str, Any]:
        return {**document, "kind": document["type"]}


@dataclass(frozen=True, kw_only=True)
class Changes:
    """All changes of one revision to the watched keys."""

    revision: int
    events: list[WatchEvent] = field(default_factory=list)


@dataclass(frozen=True, kw_only=True)
class Snapshot:
    """A part of the current keys. `Synced` follows the last one."""

    revision: int
    epoch: int
    keys: list[Record] = field(default_factory=list)
    more: bool = False
    stale: bool = False
    """True with `consistency="local"`: the leader has not confirmed that the keys are current."""


@dataclass(frozen=True, kw_only=True)
class Synced:
    """The watch is connected, and its snapshot, if it had one, is complete."""

    revision: int
    epoch: int


@dataclass(frozen=True, kw_only=True)
class Progress:
    """Everything up to this revision was delivered."""

    revision: int


@dataclass(frozen=True, kw_only=True)
class Resync:
    """Forget all keys: a new snapshot follows. The revisions are 0 if they are unknown."""

    compact_revision: int = 0
    revision: int = 0


@dataclass(frozen=True, kw_only=True)
class Leader:
    """Whether this node has a leader and applies its changes. If not, changes may arrive late."""

    present: bool


WatchMessage = Changes | Leader | Progress | Resync | Snapshot | Synced


@dataclass(frozen=True, kw_only=True)
class Interrupted:
    """The connection of a watch broke. The next read reconnects."""

    error: Error


@dataclass(frozen=True, kw_only=True)
class Mirror:
    """All keys with a prefix at one revision. `values` is a copy that the caller may keep."""

    revision: int
    values: dict[str, bytes]
    stale: bool = False
    """True if changes may be missing. See `stale_after` and `consistency` of `mirror`."""

    @classmethod
    def _lazy(cls, revision: int, copy: Callable[[], dict[str, bytes]], stale: bool) -> "Mirror":
        """Returns a state whose `values` are copied when they are first read."""
        state = cls.__new__(cls)
        vars(state).update(revision=revision, stale=stale, _copy=copy)
        return state

    def __getstate__(self) -> dict[str, object]:
        return {"revision": self.revision, "values": self.values, "stale": self.stale}

    if not TYPE_CHECKING:  # Type checkers would accept any attribute.

        def __getattr__(self, name: str) -> object:
            if name == "values" and (copy := vars(self).get("_copy")):
                vars(self).setdefault("values", copy())
                vars(self).pop("_copy", None)
            return object.__getattribute__(self, name)
