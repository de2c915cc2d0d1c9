"""Prints the public names and signatures of the Python client that is first on the module path, one item a line."""

import ast
import importlib
import inspect
import re
import textwrap
from collections.abc import Iterator
from types import ModuleType
from typing import Any

MODULES = ("cribwork", "cribwork.keys", "cribwork.errors")
# Only the package can build these, because their constructors take private types.
WITHOUT_CONSTRUCTOR = {prefix + name for prefix in ("", "Async") for name in ("Feed", "Snapshot", "Transaction")}
# The special methods that a program reaches through syntax or a built-in function, so their parameters are no API.
PROTOCOL = re.compile(r"__(a?(enter|exit|iter|next)|bool|contains|eq|getitem|hash|int|len|lt|str)__")
# These bases say how a class is written, and not what a program can do with it.
IGNORED_BASES = {"ABC", "Generic", "Protocol", "object"}


def is_own(thing: object) -> bool:
    return str(getattr(thing, "__module__", "")).partition(".")[0] == "cribwork"


def exported(module: ModuleType) -> dict[str, Any]:
    own = [name for name, value in vars(module).items() if not name.startswith("_") and is_own(value)]
    return {name: getattr(module, name) for name in getattr(module, "__all__", own)}


def signature(function: Any, has_self: bool = False) -> str:
    """Return the parameters without their annotations. A default that is no literal is shown as Ellipsis."""
    parameters = []
    for parameter in list(inspect.signature(function).parameters.values())[has_self:]:
        default = parameter.default
        if default is not parameter.empty:
            try:
                ast.literal_eval(repr(default))
            except SyntaxError, ValueError:
                default = ...
        parameters.append(parameter.replace(annotation=parameter.empty, default=default))
    return str(inspect.Signature(parameters))


def function_item(path: str, function: Any, has_self: bool = False) -> str:
    return f"{'async ' * inspect.iscoroutinefunction(function)}def {path}{signature(function, has_self)}"


def declared(cls: type) -> set[str]:
    """Return the names in the body of a class, with those that its methods assign to `self`."""
    nodes = ast.walk(ast.parse(textwrap.dedent(inspect.getsource(cls))))
    stored = (node for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store))
    return {*vars(cls), *inspect.get_annotations(cls), *(it.attr for it in stored if ast.unparse(it.value) == "self")}


def class_items(path: str, cls: type, public: list[Any]) -> Iterator[str]:
    yield f"class {path}"
    for base in cls.__mro__[1:]:
        if (base in public) if is_own(base) else (base.__name__ not in IGNORED_BASES):
            yield f"class {path} has the base {base.__name__}"
    if path.rpartition(".")[2] not in WITHOUT_CONSTRUCTOR:
        yield f"def {path}{signature(cls)}"
    for name in set().union(*(declared(it) for it in cls.__mro__ if is_own(it))):
        member = inspect.getattr_static(cls, name, None)
        if PROTOCOL.fullmatch(name) and member is not None:
            yield f"protocol {path}.{name}"
        elif name.startswith("_"):
            continue
        elif isinstance(member, classmethod | staticmethod):
            yield f"static {function_item(f'{path}.{name}', getattr(cls, name))}"
        elif inspect.isfunction(member):
            yield function_item(f"{path}.{name}", member, has_self=True)
        else:
            # A program reads a field, a property and an attribute in the same way.
            yield f"attribute {path}.{name}"
            if isinstance(member, str) and member:
                yield f"attribute {path}.{name} = {member!r}"


def items() -> Iterator[str]:
    paths = {f"{name}.{key}": it for name in MODULES for key, it in exported(importlib.import_module(name)).items()}
    for path, value in paths.items():
        if inspect.isclass(value):
            yield from class_items(path, value, list(paths.values()))
            # An `except` clause must catch the same exceptions under either path.
            yield from (f"class {path} is {other}" for other, it in paths.items() if it is value and other < path)
        elif inspect.isfunction(value):
            yield function_item(path, value)
        else:
            yield f"name {path}"


if __name__ == "__main__":
    print(*items(), sep="\n")
