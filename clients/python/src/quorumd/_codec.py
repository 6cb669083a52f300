"""Converts between Python's values and the API's: bytes, durations and JSON documents."""

import base64
import dataclasses
import functools
import json
import math
import types
import typing
from collections.abc import Callable
from datetime import timedelta
from typing import Any, TypeVar, cast

from ._errors import BY_CODE, Invalid, Problem, Unexpected
from ._wait import NEVER, now
from .messages import ProblemDocument

T = TypeVar("T")

Data = str | bytes
Duration = float | timedelta
Json = dict[str, Any]


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode("utf-8", "surrogateescape")
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"names and values are str or bytes, not {type(data).__name__}")


def to_text(data: Data) -> str:
    return to_bytes(data).decode("utf-8", "surrogateescape")


def data_field(name: str, data: Data) -> Json:
    raw = to_bytes(data)
    try:
        return {name: raw.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(raw).decode()}


def target(key: Data | None, prefix: Data | None) -> tuple[str, bytes]:
    if key is not None and prefix is None:
        return "key", to_bytes(key)
    if prefix is not None and key is None:
        return "prefix", to_bytes(prefix)
    raise Invalid("pass either a key or prefix=")


def seconds(duration: Duration) -> float:
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    # `wait=True` must not mean one second.
    if isinstance(duration, bool) or not isinstance(duration, int | float) or not duration >= 0:
        raise Invalid(f"{duration!r} is no duration: pass seconds or a timedelta, from 0 upwards")
    return duration


def deadline_after(duration: Duration | None) -> float:
    return NEVER if duration is None else now() + seconds(duration)


def duration_text(duration: Duration | None) -> str | None:
    if duration is None:
        return None
    if seconds(duration) == NEVER:
        raise Invalid("this duration must be finite")
    return f"{math.ceil(round(seconds(duration) * 1000, 3))}ms"


def parse(raw: bytes) -> Json:
    try:
        document = json.loads(raw)
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise Unexpected(f"the daemon's response is not a JSON object: {raw[:200]!r}")
    return document


def problem(document: Json) -> Problem:
    found = decode(ProblemDocument, document)
    return BY_CODE.get(found.code, Problem)(found)


def decode(kind: type[T], document: Json) -> T:
    """Fills a dataclass. Ignores unknown fields, which a newer daemon may send."""
    try:
        return cast(T, _reader(cast(Any, kind))(document))
    except (TypeError, ValueError, LookupError) as error:
        raise Unexpected(
            f"the daemon's response is not a valid {kind.__name__}: {error}"
        ) from error


@functools.cache
def _reader(kind: Any) -> Callable[[Any], Any]:
    origin = typing.get_origin(kind)
    if origin in (list, types.UnionType):
        inner = _reader(typing.get_args(kind)[0])
        if origin is list:
            return lambda values: [inner(value) for value in values]
        return lambda value: None if value is None else inner(value)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return _dataclass_reader(kind)
    return {bytes: to_bytes, str: to_text}.get(kind, lambda value: value)


def _dataclass_reader(kind: Any) -> Callable[[Json], Any]:
    fields = [(field.name, _reader(cast(Any, field.type))) for field in dataclasses.fields(kind)]
    reshape = getattr(kind, "_reshape", dict)

    def read(document: Json) -> Any:
        document, values = reshape(document), {}
        for name, reader in fields:
            if name in document:
                values[name] = reader(document[name])
            elif encoded := document.get(f"{name}_base64"):
                values[name] = reader(base64.b64decode(encoded))
        return kind(**values)

    return read
