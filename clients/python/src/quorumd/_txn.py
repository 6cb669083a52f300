"""The comparisons and operations of a transaction: see `Client.txn`."""

from dataclasses import KW_ONLY, dataclass
from typing import Literal

from ._codec import Data, Json, data_field, target


@dataclass(frozen=True)
class Compare:
    """A condition, such as `Compare("a", "version", "==", 0)`. A missing key's numbers are 0."""

    key: Data
    field: Literal["create_revision", "lease", "mod_revision", "value", "version"]
    op: Literal["==", "!=", "<", ">"]
    value: Data | int

    def _json(self) -> Json:
        value = self.value
        operand = {"value": value} if isinstance(value, int) else data_field("value", value)
        return {**data_field("key", self.key), "field": self.field, "op": self.op, **operand}


@dataclass(frozen=True)
class Put:
    """Sets a key."""

    key: Data
    value: Data
    _: KW_ONLY
    lease: str | None = None

    def _json(self) -> Json:
        fields = data_field("key", self.key) | data_field("value", self.value)
        return {"put": {**fields, "lease": self.lease}}


@dataclass(frozen=True)
class Get:
    """Reads a key, or all keys with a prefix."""

    key: Data | None = None
    _: KW_ONLY
    prefix: Data | None = None

    def _json(self) -> Json:
        return {"get": data_field(*target(self.key, self.prefix))}


@dataclass(frozen=True)
class Delete:
    """Deletes a key, or all keys with a prefix."""

    key: Data | None = None
    _: KW_ONLY
    prefix: Data | None = None

    def _json(self) -> Json:
        return {"delete": data_field(*target(self.key, self.prefix))}


TxnOperation = Put | Get | Delete
