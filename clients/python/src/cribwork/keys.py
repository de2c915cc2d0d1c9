"""Keys made of several values, in FoundationDB's tuple encoding, as in the Rust and Go clients.

Packed tuples sort element by element, and numbers of one type by their value.
"""

import struct
from dataclasses import dataclass
from typing import Self, TypeAlias
from uuid import UUID

__all__ = ["Element", "Float32", "Key", "Span", "bounds", "pack", "to_bytes", "unpack"]

Element: TypeAlias = "bool | int | float | bytes | str | UUID | tuple[Element, ...] | None"
"""What a tuple key can contain."""
Key: TypeAlias = bytes | str | tuple[Element, ...]
"""A key. Text stands for its UTF-8 bytes, and a tuple for the bytes that `pack` returns."""

_NULL, _BYTES, _STRING, _NESTED = 0x00, 0x01, 0x02, 0x05
_LONG_NEGATIVE, _ZERO, _LONG_POSITIVE = 0x0B, 0x14, 0x1D
_FLOAT, _DOUBLE, _FALSE, _TRUE, _UUID = 0x20, 0x21, 0x26, 0x27, 0x30
# A zero ends a string or a nested tuple, unless 0xff follows it.
_ESCAPED_ZERO = b"\x00\xff"
# How many tuples `unpack` accepts within each other.
_DEPTH_MAX = 100


class Float32(float):
    """A 32-bit float in a tuple, like Go's `float32` and Rust's `f32`. A plain float makes a different key."""

    def __new__(cls, number: float) -> Self:
        """The constructor rounds the number to 32 bits. `unpack` returns such an element as a `Float32`."""
        return super().__new__(cls, struct.unpack(">f", struct.pack(">f", number))[0])

    def __repr__(self) -> str:
        return f"Float32({float(self)})"

    def __str__(self) -> str:
        return str(float(self))


@dataclass(frozen=True)
class Span:
    """An interval of keys."""

    start: Key = b""
    """The first key."""
    end: Key = b""
    """The span ends just before this key. If it is empty, the span has no end."""

    @classmethod
    def only(cls, key: Key) -> Self:
        """Return the span of one key. You need it because a tuple, as a prefix, selects only longer tuples."""
        return cls(key, to_bytes(key) + b"\x00")


def pack(elements: tuple[Element, ...]) -> bytes:
    """Return the bytes of a tuple key, in FoundationDB's tuple encoding. They are the same in Python, Go and Rust."""
    if not isinstance(elements, tuple):
        raise TypeError(f"expected a tuple, not {type(elements).__name__}")
    return b"".join(b"\x00" if element is None else _pack(element) for element in elements)


def unpack(key: bytes) -> tuple[Element, ...]:
    """Return the tuple of a key. Raise `ValueError` if it is malformed, or has one of FoundationDB's versionstamps."""
    reader, elements = _Reader(key), []
    while not reader.at_end():
        elements.append(reader.element())
    return tuple(elements)


def bounds(keys: Key | Span) -> tuple[bytes, bytes]:
    """Return the start and the end of a span, or of the keys with a prefix. An empty end means no bound.

    A tuple is the prefix of the longer tuples that start with its elements.
    """
    if isinstance(keys, Span):
        return to_bytes(keys.start), to_bytes(keys.end)
    start = to_bytes(keys)
    if isinstance(keys, tuple):
        return start + b"\x00", start + b"\xff"
    stem = start.rstrip(b"\xff")
    return start, stem and stem[:-1] + bytes([stem[-1] + 1])


def to_bytes(key: Key) -> bytes:
    """Return a key as the cluster stores it."""
    if isinstance(key, bytes):
        return key
    if isinstance(key, str):
        return key.encode()
    if isinstance(key, tuple):
        return pack(key)
    raise TypeError(f"a key must be bytes, str or a tuple, not {type(key).__name__}")


def _pack(element: Element) -> bytes:
    match element:
        case None:
            return _ESCAPED_ZERO
        case bool():
            return bytes([_TRUE if element else _FALSE])
        case int():
            return _pack_integer(element)
        case Float32():
            return _pack_float(_FLOAT, struct.pack(">f", element))
        case float():
            return _pack_float(_DOUBLE, struct.pack(">d", element))
        case bytes():
            return b"%c%b\x00" % (_BYTES, element.replace(b"\x00", _ESCAPED_ZERO))
        case str():
            return b"%c%b\x00" % (_STRING, element.encode().replace(b"\x00", _ESCAPED_ZERO))
        case UUID():
            return b"%c%b" % (_UUID, element.bytes)
        case tuple():
            return b"%c%b\x00" % (_NESTED, b"".join(map(_pack, element)))
    raise TypeError(f"a tuple key cannot contain {type(element).__name__}")


def _pack_float(code: int, digits: bytes) -> bytes:
    """Change the bits so that they sort as the numbers do."""
    return bytes([code]) + _flip(digits, all_bits=digits[0] >= 0x80)


def _flip(digits: bytes, *, all_bits: bool) -> bytes:
    """Flip all bits of a float, or only its sign."""
    return bytes(digit ^ 0xFF for digit in digits) if all_bits else bytes([digits[0] ^ 0x80]) + digits[1:]


def _pack_integer(number: int) -> bytes:
    size = (number.bit_length() + 7) // 8
    if size > 255:
        raise ValueError("an integer in a tuple key can have at most 255 bytes")
    if number >= 0:
        head = [_ZERO + size] if size <= 8 else [_LONG_POSITIVE, size]
    else:
        head = [_ZERO - size] if size <= 8 else [_LONG_NEGATIVE, size ^ 0xFF]
        number += 256**size - 1
    return bytes(head) + number.to_bytes(size, "big")


class _Reader:
    def __init__(self, key: bytes) -> None:
        self._key, self._offset = key, 0

    def at_end(self) -> bool:
        return self._offset == len(self._key)

    def element(self, depth: int = 0) -> Element:
        (code,) = self._take(1)
        if code == _NULL:
            return None
        if code == _BYTES:
            return self._string()
        if code == _STRING:
            return self._string().decode()
        if code == _NESTED:
            return self._nested(depth + 1)
        if _LONG_NEGATIVE <= code <= _LONG_POSITIVE:
            return self._integer(code)
        if code == _FLOAT:
            return Float32(self._float(">f"))
        if code == _DOUBLE:
            return self._float(">d")
        if code in (_FALSE, _TRUE):
            return code == _TRUE
        if code == _UUID:
            return UUID(bytes=self._take(16))
        raise ValueError(f"{self._key!r} has the unsupported tuple code {code:#04x}")

    def _take(self, size: int) -> bytes:
        start, self._offset = self._offset, self._offset + size
        if self._offset > len(self._key):
            raise ValueError(f"{self._key!r} ends within a tuple element")
        return self._key[start : self._offset]

    def _skip(self, expected: bytes) -> bool:
        if found := self._key.startswith(expected, self._offset):
            self._offset += len(expected)
        return found

    def _string(self) -> bytes:
        parts = []
        while True:
            zero = self._key.find(0, self._offset)
            parts.append(self._take((len(self._key) if zero < 0 else zero) + 1 - self._offset))
            if not self._skip(b"\xff"):
                return b"".join(parts)[:-1]

    def _float(self, layout: str) -> float:
        digits = self._take(struct.calcsize(layout))
        return float(struct.unpack(layout, _flip(digits, all_bits=digits[0] < 0x80))[0])

    def _nested(self, depth: int) -> Element:
        if depth > _DEPTH_MAX:
            raise ValueError(f"{self._key[:100]!r} has more than {_DEPTH_MAX} tuples within each other")
        elements: list[Element] = []
        while True:
            if self._skip(_ESCAPED_ZERO):
                elements.append(None)
            elif self._skip(b"\x00"):
                return tuple(elements)
            else:
                elements.append(self.element(depth))

    def _integer(self, code: int) -> int:
        size = abs(code - _ZERO)
        if size > 8:
            size = self._take(1)[0] ^ (0xFF if code < _ZERO else 0)
        number = int.from_bytes(self._take(size), "big")
        return number - ((1 << 8 * size) - 1) if code < _ZERO else number
