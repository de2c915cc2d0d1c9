"""The conditions and changes of a transaction, and what they make of a value."""

import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Self, TypeAlias

from . import coordinator_pb2 as pb
from ._quoting import quoted
from .errors import InvalidRequest, NotInteger, Overflow
from .keys import Element, Key, pack, to_bytes

Value: TypeAlias = bytes | str | int
"""What you can store. The client stores text as UTF-8, and an integer as decimal text. Reads return bytes."""
Ttl: TypeAlias = float | timedelta
"""A time to live, which counts from the commit. A number stands for seconds.

It must be from 1 ms to ten years, or the method that takes it raises `InvalidRequest`.
"""
Log: TypeAlias = str | tuple[Element, ...]
"""The name of a log.

Entry n of the log `"orders"` has the key `("orders", n)`. Entry n of the log `("orders", "eu")` has the key
`("orders", "eu", n)`.
"""

TTL_SECONDS_MIN = 0.001
TTL_SECONDS_MAX = 3653 * 24 * 60 * 60

_INTEGERS = range(-(1 << 63), 1 << 63)
_DECIMAL = re.compile(rb"([+-]?)0*(\d{1,19})")


class Changes(ABC):
    """The methods that test and change keys. They send nothing, and return their object so that they can be chained.

    A condition tests the newest state before the transaction's changes, and causes no conflict. If it does not hold,
    the transaction fails with `ConditionFailed`.
    """

    @abstractmethod
    def _change(self, change: pb.Change) -> None: ...

    @abstractmethod
    def _expect(self, condition: pb.Condition) -> None: ...

    def put(self, key: Key, value: Value, *, ttl: Ttl | None = None) -> Self:
        """Set the value of a key. With a `ttl`, it expires. Without one, the key loses any deadline that it had."""
        self._change(_change_of(to_bytes(key), ttl, put=value_bytes(value)))
        return self

    def delete(self, key: Key) -> Self:
        """Remove a key."""
        self._change(pb.Change(key=to_bytes(key), delete=True))
        return self

    def add(self, key: Key, amount: int, *, ttl: Ttl | None = None) -> Self:
        """Add to the integer that a key has at the commit. An absent key counts as 0.

        This causes no conflict unless the transaction also reads the key. A key that exists keeps its deadline, so
        `ttl` applies only to an absent key.
        """
        self._change(_change_of(to_bytes(key), ttl, add=operand(amount)))
        return self

    def min(self, key: Key, number: int, *, ttl: Ttl | None = None) -> Self:
        """Like `add`, but keep the smaller of the key's integer and `number`. An absent key gets `number`."""
        self._change(_change_of(to_bytes(key), ttl, min=operand(number)))
        return self

    def max(self, key: Key, number: int, *, ttl: Ttl | None = None) -> Self:
        """Like `add`, but keep the larger of the key's integer and `number`. An absent key gets `number`."""
        self._change(_change_of(to_bytes(key), ttl, max=operand(number)))
        return self

    def expect(self, key: Key, value: Value | None) -> Self:
        """Require that a key has this value. With None, require that the key is absent."""
        if value is None:
            self._expect(pb.Condition(key=to_bytes(key), absent=True))
        else:
            self._expect(pb.Condition(key=to_bytes(key), equals=value_bytes(value)))
        return self

    def expect_version(self, key: Key, version: int) -> Self:
        """Require that a key still has this `KeyState.version`."""
        self._expect(pb.Condition(key=to_bytes(key), version=version))
        return self

    def expect_at_least(self, key: Key, bound: int) -> Self:
        """Require that a key holds an integer of at least `bound`. An absent key counts as 0."""
        self._expect(pb.Condition(key=to_bytes(key), at_least=operand(bound)))
        return self

    def expect_at_most(self, key: Key, bound: int) -> Self:
        """Require that a key holds an integer of at most `bound`. An absent key counts as 0."""
        self._expect(pb.Condition(key=to_bytes(key), at_most=operand(bound)))
        return self


def _change_of(key: bytes, ttl: Ttl | None, **action: Any) -> pb.Change:
    if ttl is None:
        return pb.Change(key=key, **action)
    return pb.Change(key=key, expiring=pb.Expiring(ttl_ms=ttl_ms(ttl), **action))


def append_to(log: Log, value: Value, ttl: Ttl | None) -> pb.Change:
    if not isinstance(log, str | tuple):
        raise TypeError(f"a log's name must be str or a tuple, not {type(log).__name__}")
    if log == ():
        raise InvalidRequest("a log's name needs at least one element")
    return _change_of(pack((log,) if isinstance(log, str) else log), ttl, append=value_bytes(value))


def ttl_ms(ttl: Ttl) -> int:
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if not isinstance(seconds, int | float) or isinstance(seconds, bool):
        raise TypeError(f"a time to live must be seconds or a timedelta, not {type(ttl).__name__}")
    if not TTL_SECONDS_MIN <= seconds <= TTL_SECONDS_MAX:
        raise InvalidRequest(
            f"the time to live is {seconds} s, but must be from 1 ms to ten years",
            hint="give it in seconds, or pass None for a value that does not expire",
        )
    return round(seconds * 1000)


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


def action_of(change: pb.Change) -> tuple[str | None, Any]:
    """Return the name of a change's action and its operand, with or without a time to live."""
    inner = change.expiring if change.HasField("expiring") else change
    name = inner.WhichOneof("action")
    return name, name and getattr(inner, name)


def replaces(changes: Sequence[pb.Change]) -> bool:
    """Return whether the result of these changes is independent of the stored value."""
    return bool(changes) and action_of(changes[0])[0] in ("put", "delete")


def evaluate(value: bytes | None, changes: Sequence[pb.Change]) -> bytes | None:
    for change in changes:
        match action_of(change):
            case "put", new:
                value = new
            case "delete", _:
                value = None
            case "add", amount:
                value = b"%d" % operand(integer(change.key, value) + amount)
            case "min", number:
                value = b"%d" % (number if value is None else min(integer(change.key, value), number))
            case "max", number:
                value = b"%d" % (number if value is None else max(integer(change.key, value), number))
    return value
