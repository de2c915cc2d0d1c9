"""Generates the Python reference from the signatures and docstrings of the client. Needs the package griffelib.

Usage: python3 tests/clients/docs/python_reference.py
"""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import griffe

REPOSITORY = Path(__file__).resolve().parents[3]
SOURCE = REPOSITORY / "clients/python/src"
PAGE = REPOSITORY / "docs/reference/python.md"
REGENERATE = "python3 tests/clients/docs/python_reference.py"
WIDTH = 120
INTRODUCTION = f"""\
# Python reference

<!-- Generated. Edit the docstrings in clients/python, then run: {REGENERATE} -->

This page describes the package `cribwork`, and is generated from its docstrings. Start with the [guide](../clients.md).
Other pages cover the [limits](limits.md#transactions), and [timeouts, forks and proxies](python-and-go.md)."""


@dataclass(frozen=True)
class Section:
    title: str
    names: str
    """The section's items, separated by spaces. A dot marks one that `cribwork` itself does not export."""
    introduction: str = ""


SECTIONS = (
    Section("Connecting", "Client Tls"),
    Section(
        "Reads and transactions",
        "Snapshot Transaction Row Item KeyState LogEntry",
        "Another page has the exact rules for [expiry, waiting and logs](primitives.md).",
    ),
    Section("One-shot transactions", "OneShot Applied", "The [guide](../one-shot.md) has examples."),
    Section(
        "Change feeds",
        "Feed Change Checkpoint Position",
        "The [feed's reference](feed.md) has its guarantees and limits.",
    ),
    Section(
        "Keys and values",
        "Key Value Ttl Log Span pack unpack keys.Element Float32 keys.to_bytes keys.bounds",
        "[Key design](../key-design.md) explains how to choose keys.",
    ),
    Section(
        "Errors",
        "Error OutcomeUnknown DeadlineExceeded ConditionFailed InvalidRequest Denied NotInteger Overflow LogDamaged "
        "TooManyWaiters TooOld HistoryDestroyed Fenced KeyspaceNotFound Unsupported Closed",
        "A transaction that fails with any of these except `OutcomeUnknown` has changed nothing. A malformed argument "
        "raises Python's own `TypeError` or `ValueError`.",
    ),
    Section(
        "Asynchronous classes",
        "AsyncClient AsyncSnapshot AsyncTransaction AsyncFeed",
        "Each method does the same as in the blocking class. Await those that are marked `async`.",
    ),
    Section(
        "A node for tests",
        "testing.Node pytest_plugin.cribwork_node pytest_plugin.cribwork_db",
        'To use the fixtures, put `pytest_plugins = ["cribwork.pytest_plugin"]` in your top `conftest.py`.',
    ),
)

Definition = griffe.Class | griffe.Function | griffe.Attribute


def load(source: Path = SOURCE) -> griffe.Module:
    package = griffe.load("cribwork", search_paths=[source], allow_inspection=False, try_relative_path=False)
    assert isinstance(package, griffe.Module)
    return package


def definition(member: griffe.Object | griffe.Alias) -> Definition:
    found = member.final_target if isinstance(member, griffe.Alias) else member
    assert isinstance(found, Definition), member.path
    return found


def public_items(package: griffe.Module) -> dict[str, Definition]:
    """Return what the package and its public modules offer, each under its shortest name."""
    items = {str(name): definition(package[str(name)]) for name in package.exports or ()}
    exported = {item.path for item in items.values()}
    for module in package.modules.values():
        if module.is_private or module.name.endswith("_pb2"):
            continue
        for name, member in module.members.items():
            if member.is_public and member.path not in exported:
                items[f"{module.name}.{name}"] = definition(member)
    return items


def public_members(owner: griffe.Class) -> list[Definition]:
    """Return the fields and methods of a class, without those that a public base class has introduced."""
    inherited = {name for base in owner.mro() if base.name in public_bases(owner) for name in base.all_members}
    names = (name for name in owner.all_members if not name.startswith("_") and name not in inherited)
    return [definition(owner[name]) for name in names]


def public_bases(owner: griffe.Class) -> list[str]:
    """Return the base classes that matter to a caller, which are those of errors."""
    return [str(base) for base in owner.bases if str(base).endswith(("Error", "Exception"))]


def constructor(owner: griffe.Class) -> griffe.Function | None:
    """Return the constructor if it is meant for users. Otherwise it has no docstring, unless a dataclass made it."""
    for name in ("__init__", "__new__"):
        method = owner.members.get(name)
        if isinstance(method, griffe.Function) and (method.docstring or "dataclass" in owner.labels):
            return method
    return None


def problems(package: griffe.Module) -> list[str]:
    items = public_items(package)
    listed = {name for section in SECTIONS for name in section.names.split()}
    found = [f"{name} is in no section of the page" for name in sorted(items.keys() - listed)]
    found += [f"{name} is not public" for name in sorted(listed - items.keys())]
    for name, item in items.items():
        if not item.docstring:
            found.append(f"{name} has no docstring")
        if isinstance(item, griffe.Class):
            found += [f"{name}.{it.name} has no docstring" for it in public_members(item) if not it.docstring]
    return found


def parameters(function: griffe.Function) -> Iterator[str]:
    kind = griffe.ParameterKind
    has_star = False
    for parameter in function.parameters:
        if parameter.name in ("self", "cls"):
            continue
        text = f"{parameter.name}: {parameter.annotation}"
        if parameter.kind is kind.var_positional:
            has_star = True
            yield f"*{text}"
        elif parameter.kind is kind.var_keyword:
            yield f"**{text}"
        else:
            if parameter.kind is kind.keyword_only and not has_star:
                has_star = True
                yield "*"
            default = parameter.default
            if isinstance(default, griffe.ExprName):
                # The reader cannot see a private constant, so show its value.
                default = function.module[default.name].value
            yield text if default is None else f"{text} = {default}"


def signature(name: str, function: griffe.Function) -> str:
    start = f"async {name}(" if "async" in function.labels else f"{name}("
    end = ")" if function.is_special else f") -> {function.returns}"
    listed = list(parameters(function))
    line = start + ", ".join(listed) + end
    return line if len(line) <= WIDTH else "\n".join([start, *(f"    {it}," for it in listed), end])


def code(text: str) -> str:
    return f"```python\n{text}\n```"


def fill(text: str, first: str = "", rest: str = "") -> str:
    """Wrap a paragraph, but not within code."""
    joined = re.sub(r"`[^`]*`", lambda span: span[0].replace(" ", "\0"), " ".join(text.split()))
    wrapped = textwrap.fill(
        joined, WIDTH, initial_indent=first, subsequent_indent=rest, break_long_words=False, break_on_hyphens=False
    )
    return wrapped.replace("\0", " ")


def link(text: str, heading: str) -> str:
    return f"[{text}](#{heading.lower().replace('.', '').replace(' ', '-')})"


class Writer:
    """Writes each item once. A method that two classes share appears under the first."""

    def __init__(self, package: griffe.Module) -> None:
        self._items = public_items(package)
        self._headings = {name: name for name in self._items}
        """The heading to which each name in a docstring links."""
        self._owners: dict[str, str] = {}
        """The class that shows each method, by the path of the method's definition."""
        for section in SECTIONS:
            for name in section.names.split():
                self._register(name)

    def _register(self, name: str) -> None:
        item = self._items[name]
        self._headings[item.name] = name
        if not isinstance(item, griffe.Class) or name.startswith("Async"):
            return
        for member in public_members(item):
            if isinstance(member, griffe.Function):
                owner = self._owners.setdefault(member.path, name)
                self._headings[f"{name}.{member.name}"] = f"{owner}.{member.name}"
            else:
                self._headings[f"{name}.{member.name}"] = name

    def page(self) -> Iterator[str]:
        yield INTRODUCTION
        yield "\n".join(f"- {link(it.title, it.title)}" for it in SECTIONS)
        for section in SECTIONS:
            yield f"## {section.title}"
            if section.introduction:
                yield fill(section.introduction)
            for name in section.names.split():
                yield f"### {name}"
                yield from self._item(name, self._items[name])

    def _item(self, name: str, item: Definition) -> Iterator[str]:
        if isinstance(item, griffe.Class):
            yield from self._class(name, item)
            return
        if isinstance(item, griffe.Attribute):
            # An alias that refers to itself is written in quotes.
            yield code(f"{name} = " + str(item.value).strip("'"))
        elif not name.startswith("pytest_plugin."):
            yield code(signature(name, item))
        yield from self._prose(item, name)

    def _class(self, name: str, item: griffe.Class) -> Iterator[str]:
        members = public_members(item)
        methods = [member for member in members if isinstance(member, griffe.Function)]
        fields = [member for member in members if isinstance(member, griffe.Attribute)]
        made_by = constructor(item)
        if bases := public_bases(item):
            yield code(f"class {name}({', '.join(bases)})")
        elif made_by:
            yield code(signature(name, made_by))
        yield from self._prose(item, name)
        if name.startswith("Async"):
            lines = [f"{field.name}: {field.annotation}" for field in fields]
            yield code("\n".join(lines + [signature(method.name, method) for method in methods]))
            return
        if made_by:
            yield from self._prose(made_by, name)
        if fields:
            yield "Attributes:"
            yield "\n".join(self._field(field, name) for field in fields)
        headings = {method.name: self._headings[f"{name}.{method.name}"] for method in methods}
        own = [method for method in methods if headings[method.name] == f"{name}.{method.name}"]
        if shared := [link(f"`{method.name}`", headings[method.name]) for method in methods if method not in own]:
            yield fill(f"It shares these methods with a class above: {', '.join(shared)}.")
        for method in own:
            heading = headings[method.name]
            yield f"#### {heading}"
            yield code(signature(heading if "classmethod" in method.labels else method.name, method))
            yield from self._prose(method, heading)

    def _field(self, field: griffe.Attribute, heading: str) -> str:
        # The annotation of a field that is assigned in a constructor may be missing.
        label = f"{field.name}: {field.annotation}" if field.annotation else field.name
        return fill(f"`{label}`. {' '.join(self._prose(field, heading))}", "- ", "  ")

    def _prose(self, item: Definition, heading: str) -> Iterator[str]:
        """Yield the paragraphs, lists and indented examples of a docstring, with links to other headings."""

        def linked(span: re.Match[str]) -> str:
            target = self._headings.get(span[1], heading)
            return span[0] if target == heading else link(span[0], target)

        for block in item.docstring.value.split("\n\n") if item.docstring else ():
            if block.startswith("    "):
                yield code(textwrap.dedent(block))
                continue
            text = re.sub(r"`([^`]*)`", linked, block)
            if text.startswith("- "):
                yield "\n".join(fill(entry, "- ", "  ") for entry in re.split(r"^- ", text, flags=re.MULTILINE)[1:])
            else:
                yield fill(text)


def render(package: griffe.Module) -> str:
    if found := problems(package):
        raise ValueError("; ".join(found))
    return "\n\n".join(Writer(package).page()) + "\n"


if __name__ == "__main__":
    PAGE.write_text(render(load()), encoding="utf-8")
