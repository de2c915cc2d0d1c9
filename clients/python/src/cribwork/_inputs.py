"""Finds the iterators that a transaction's function can reach, and notices whether a run has advanced one.

The next run would miss the items that the first has taken, and its commit would succeed without them. The search
covers the arguments, and the variables and attributes that the code of the function's module names.
"""

import dis
import io
import itertools
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from types import AsyncGeneratorType, CodeType, FunctionType, GeneratorType, MethodType
from typing import Any, NamedTuple

from ._feed import AsyncFeed

# The search precedes every transaction, so it ends after so many objects, and skips larger containers.
OBJECTS_MAX = 200
CONTAINER_ITEMS_MAX = 16
CACHED_FUNCTIONS_MAX = 1024

_PLAIN = frozenset({bool, bytes, float, int, str, type(None)})
# The first three lose nothing if a run takes an item. A function has a feed in order to store its position.
_HARMLESS = (itertools.count, itertools.cycle, itertools.repeat, AsyncFeed)
_UNKNOWN = object()

_Named = tuple[str, Any]


class Inputs:
    def __init__(self, function: object, arguments: Sequence[object], keywords: Mapping[str, object]) -> None:
        roots = [("function", function), *((f"in argument {number}", it) for number, it in enumerate(arguments, 1))]
        roots += [(f"`{name}`", it) for name, it in keywords.items()]
        self._iterators = [(name, iterator, _progress(iterator)) for name, iterator in _Search(roots).iterators()]

    def advanced(self) -> str | None:
        """Return the name of an iterator that may have advanced since this object was made."""
        for name, iterator, before in self._iterators:
            may_have_advanced = before is _UNKNOWN or _progress(iterator) != before
            if may_have_advanced and _is_its_own_iterator(iterator):
                return name
        return None


class _Names(NamedTuple):
    of_globals: frozenset[str]
    of_attributes: frozenset[str]


class _Search:
    def __init__(self, roots: Iterable[_Named]) -> None:
        self._waiting = deque(roots)
        self._attributes: frozenset[str] = frozenset()
        self._modules: set[int] = set()
        # A function that is given to `run` may be wrapped by a decorator from another module.
        self._is_given: set[int] = {id(value) for _, value in self._waiting}

    def iterators(self) -> Iterator[_Named]:
        seen: dict[int, object] = {}
        while self._waiting and len(seen) < OBJECTS_MAX:
            name, value = self._waiting.popleft()
            # Unlike `isinstance`, `type` runs no code of a lazy proxy.
            kind = type(value)
            if kind in _PLAIN or id(value) in seen:
                continue
            seen[id(value)] = value
            if hasattr(kind, "__next__") or hasattr(kind, "__anext__"):
                if not issubclass(kind, _HARMLESS):
                    yield name, value
            else:
                self._expand(name, value)

    def _expand(self, name: str, value: Any) -> None:
        kind = type(value)
        if kind is FunctionType:
            self._expand_function(value)
        elif kind is MethodType:
            self._follow(value, [(name, value.__func__), (name, value.__self__)])
        elif kind is partial:
            named = [(f"`{key}`", it) for key, it in value.keywords.items()]
            self._follow(value, [(name, value.func), *(("in the partial function", it) for it in value.args), *named])
        elif issubclass(kind, list | tuple | dict):
            if len(value) <= CONTAINER_ITEMS_MAX:
                self._waiting += [(name, it) for it in tuple(value.values() if issubclass(kind, dict) else value)]
        else:
            self._expand_object(name, value)

    def _follow(self, wrapper: object, parts: list[_Named]) -> None:
        """Search the parts of a callable next, so that its code is known before its objects are searched."""
        if id(wrapper) in self._is_given:
            self._is_given.update(id(part) for _, part in parts)
        self._waiting.extendleft(reversed(parts))

    def _expand_function(self, function: FunctionType) -> None:
        if id(function) in self._is_given:
            self._modules.add(id(function.__globals__))
        elif id(function.__globals__) not in self._modules:
            return
        names = _names_in(function.__code__)
        self._attributes |= names.of_attributes
        captured: list[_Named] = []
        for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            try:
                captured.append((f"`{variable}`", cell.cell_contents))
            except ValueError:
                continue
        self._follow(function, captured)
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        self._waiting += [("in a default value", it) for it in defaults]
        self._waiting += [(f"`{name}`", function.__globals__.get(name)) for name in names.of_globals]

    def _expand_object(self, name: str, value: object) -> None:
        kind = type(value)
        if id(value) in self._is_given and type(call := vars(kind).get("__call__")) is FunctionType:
            self._is_given.add(id(call))
            self._expand_function(call)
        try:
            attributes = object.__getattribute__(value, "__dict__")
        except AttributeError:
            return
        self._waiting += [(f"`{it}`", attributes.get(it)) for it in self._attributes if it in attributes]


@lru_cache(CACHED_FUNCTIONS_MAX)
def _names_in(code: CodeType) -> _Names:
    loads = (it.argval for it in dis.get_instructions(code) if it.opname in ("LOAD_GLOBAL", "LOAD_NAME"))
    inner = [_names_in(it) for it in code.co_consts if isinstance(it, CodeType)]
    of_globals = frozenset(loads).union(*(it.of_globals for it in inner))
    return _Names(of_globals, frozenset(code.co_names).union(*(it.of_attributes for it in inner)))


def _progress(iterator: Any) -> object:
    """Return a value that changes whenever the iterator advances, or `_UNKNOWN`."""
    kind = type(iterator)
    if kind is GeneratorType:
        return _UNKNOWN if iterator.gi_suspended or iterator.gi_running else iterator.gi_frame is None
    if kind is AsyncGeneratorType:
        return "finished" if iterator.ag_frame is None else _UNKNOWN
    if issubclass(kind, io.IOBase):
        try:
            return iterator.tell() if not iterator.closed and iterator.readable() else "not readable"
        except OSError, ValueError:
            return _UNKNOWN
    if kind.__module__ in ("csv", "_csv"):
        return iterator.line_num
    if kind.__module__ == "builtins" and hasattr(kind, "__length_hint__"):
        return iterator.__length_hint__()
    return _UNKNOWN


def _is_its_own_iterator(value: Any) -> bool:
    """A proxy, such as Flask's `request`, has the methods of an iterator whatever it stands for."""
    try:
        return (iter(value) if hasattr(type(value), "__next__") else aiter(value)) is value
    except ValueError:
        # The first run has closed the file.
        return True
    except TypeError, RuntimeError:
        return False
