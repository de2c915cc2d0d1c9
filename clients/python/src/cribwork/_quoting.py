"""Keys in messages."""

import json

from .keys import Element, pack, unpack

# A message shows so many bytes of a key, or so many characters of a tuple.
QUOTED_BYTES_MAX = 100


def quoted(key: bytes) -> str:
    """Show a packed tuple as `("user", 48)`, and any other key as bytes."""
    if elements := _as_tuple(key):
        text = _shown(elements)
        return text[:QUOTED_BYTES_MAX] + ("..." if len(text) > QUOTED_BYTES_MAX else "")
    return repr(key[:QUOTED_BYTES_MAX]) + ("..." if len(key) > QUOTED_BYTES_MAX else "")


def _as_tuple(key: bytes) -> tuple[Element, ...]:
    # Some text, and binary numbers with leading zeros, are also valid tuples.
    if key.startswith(b"\x00") or (key.isascii() and key.decode().isprintable()):
        return ()
    try:
        elements = unpack(key)
    except ValueError:
        return ()
    return elements if pack(elements) == key else ()


def _shown(element: Element) -> str:
    if isinstance(element, tuple):
        return "(" + ", ".join(map(_shown, element)) + (",)" if len(element) == 1 else ")")
    if isinstance(element, str):
        return json.dumps(element, ensure_ascii=not element.isprintable())
    return repr(element)
