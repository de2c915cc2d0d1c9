"""The changes of a transaction, and what they make of a value."""

import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Self, TypeAlias

from . import coordinator_pb2 as pb
from .errors import NotInteger, Overflow
from .keys import Key, to_bytes

Value: TypeAlias = bytes | str | int
"""Text is stored as UTF-8, and an integer as decimal text."""

# A message shows so many bytes of a key.
QUOTED_BYTES_MAX = 100

_INTEGERS = range(-(1 << 63), 1 << 63)
_DECIMAL = re.compile(rb"([+-]?)0*(\d{1,19})")


class Changes(ABC):
    """The methods that change keys. They send nothing, and return their object so that they can be chained."""

    @abstractmethod
    def _change(self, change: pb.Change) -> None: ...

    def put(self, key: Key, value: Value) -> Self:
        """Set the value of a key."""
        self._change(pb.Change(key=to_bytes(key), put=value_bytes(value)))
        return self

    def delete(self, key: Key) -> Self:
        """Remove a key."""
        self._change(pb.Change(key=to_bytes(key), delete=True))
        return self

    def add(self, key: Key, amount: int) -> Self:
        """Add to the integer that a key has at the commit, or to 0. It causes no conflict unless the key is read."""
        self._change(pb.Change(key=to_bytes(key), add=operand(amount)))
        return self

    def min(self, key: Key, number: int) -> Self:
        """Like `add`, but keep the smaller integer. An absent key gets `number`."""
        self._change(pb.Change(key=to_bytes(key), min=operand(number)))
        return self

    def max(self, key: Key, number: int) -> Self:
        """Like `add`, but keep the larger integer. An absent key gets `number`."""
        self._change(pb.Change(key=to_bytes(key), max=operand(number)))
        return self


def quoted(key: bytes) -> str:
    return repr(key[:QUOTED_BYTES_MAX]) + ("..." if len(key) > QUOTED_BYTES_MAX else "")


def value_bytes(value: Value) -> bytes:
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, int) and not isinstance(value, bool):
        return b"%d" % value
    raise TypeError(f"a value must be bytes, str or int, not {type(value).__name__}")


def operand(number: int) -> int:
    if not isinstance(number, int) or isinstance(number, bool):
        raise TypeError(f"expected an int, not {type(number).__name__}")
    if int(number) not in _INTEGERS:
        raise Overflow(f"{number} needs more than 64 bits")
    return number


def integer(key: bytes, value: bytes | None) -> int:
    """Parse a value as a node does, which is stricter than `int`."""
    if value is None:
        return 0
    if (match := _DECIMAL.fullmatch(value)) and (number := int(match[1] + match[2])) in _INTEGERS:
        return number
    raise NotInteger(f"key {quoted(key)} does not hold an integer")


def replaces(changes: Sequence[pb.Change]) -> bool:
    """Return whether the result of these changes is independent of the stored value."""
    return bool(changes) and changes[0].WhichOneof("action") in ("put", "delete")


def evaluate(value: bytes | None, changes: Sequence[pb.Change]) -> bytes | None:
    for change in changes:
        match change.WhichOneof("action"):
            case "put":
                value = change.put
            case "delete":
                value = None
            case "add":
                value = b"%d" % operand(integer(change.key, value) + change.add)
            case "min":
                value = b"%d" % (change.min if value is None else min(integer(change.key, value), change.min))
            case "max":
                value = b"%d" % (change.max if value is None else max(integer(change.key, value), change.max))
    return value
