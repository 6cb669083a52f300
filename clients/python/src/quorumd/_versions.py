"""The values of a mirror, of which an earlier version can still be copied."""

from collections.abc import Callable


class Versions:
    """A change costs constant time on average, and only a copy costs as much as there are keys."""

    def __init__(self, values: dict[str, bytes]) -> None:
        self._values = values
        # The previous value of each changed key, oldest first. None stands for an absent key.
        self._undo: list[tuple[str, bytes | None]] = []

    def set(self, key: str, value: bytes | None) -> None:
        if len(self._undo) > len(self._values):
            # The earlier versions keep the old pair, so a caller that holds one leaks nothing.
            self._values, self._undo = self._values.copy(), []
        self._undo.append((key, self._values.get(key)))
        _set(self._values, key, value)

    def copier(self) -> Callable[[], dict[str, bytes]]:
        """Returns a function that any thread can call at any time to copy the present version."""
        values, undo, length = self._values, self._undo, len(self._undo)

        def copy() -> dict[str, bytes]:
            # Unlike `dict()`, this copies the table as a whole even after a deletion.
            copied = values.copy()
            for key, value in reversed(undo[length:]):
                _set(copied, key, value)
            return copied

        return copy


def _set(values: dict[str, bytes], key: str, value: bytes | None) -> None:
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value
