"""Lists the public names and signatures of the Python and Go clients, and compares them with those of a release."""

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
PYTHON_FUNCTION = re.compile(r"(python (?:static )?(?:async )?def [\w.]+)(\(.*\))")


def export(commit: str, directory: Path) -> Path:
    """Write a commit's clients/ into a directory, and return its path there."""
    archive = subprocess.check_output(["git", "archive", commit, "clients"], cwd=HERE.parent.parent)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory / "clients"


def python_path(clients: Path) -> dict[str, str]:
    """Return the environment variable with which a program imports this Python client."""
    return {"PYTHONPATH": str(clients / "python/src")}


def python_names(clients: Path) -> set[str]:
    command = [sys.executable, str(HERE / "names_python.py")]
    output = subprocess.check_output(command, env=os.environ | python_path(clients), text=True)
    return {f"python {line}" for line in output.splitlines()}


def go_names(clients: Path) -> set[str]:
    output = subprocess.check_output(["go", "run", HERE / "names_go.go"], cwd=clients / "go", text=True)
    return {f"go {line}" for line in output.splitlines()}


def names(clients: Path) -> set[str]:
    return python_names(clients) | go_names(clients)


def broken(released: set[str], current: set[str]) -> dict[str, str]:
    """Return each released item that is missing or has changed incompatibly, with the reason."""
    signatures = {match[1]: match[2] for match in map(PYTHON_FUNCTION.fullmatch, current) if match}
    reasons = {}
    for item in sorted(released - current):
        match = PYTHON_FUNCTION.fullmatch(item)
        if not match or match[1] not in signatures:
            reasons[item] = "it is missing, or has another kind or type"
        elif changes := list(_incompatible(_parse(match[2]), _parse(signatures[match[1]]))):
            reasons[item] = f"it is now {signatures[match[1]]}, which {' and '.join(changes)}"
    return reasons


def _parse(signature: str) -> ast.arguments:
    (function,) = ast.parse(f"def function{signature}: ...").body
    assert isinstance(function, ast.FunctionDef)
    return function.args


def _incompatible(old: ast.arguments, new: ast.arguments) -> Iterator[str]:
    """Yield why a call that was valid would now fail, or mean something else."""
    yield from (f"lacks {it}" for it in sorted(_accepted(old) - _accepted(new)))
    old_defaults, new_defaults = _defaults(old), _defaults(new)
    for name, default in new_defaults.items():
        if default is None and old_defaults.get(name, "") is not None:
            yield f"requires {name}"
        elif old_defaults.get(name) not in (None, default):
            yield f"has another default for {name}"


def _accepted(parameters: ast.arguments) -> set[str]:
    """Return the ways in which a call can pass arguments."""
    positional = parameters.posonlyargs + parameters.args
    ways = {f"{it.arg} at position {index}" for index, it in enumerate(positional)}
    ways |= {f"the keyword {it.arg}" for it in parameters.args + parameters.kwonlyargs}
    if parameters.vararg:
        ways.add(f"further arguments from position {len(positional)}")
    if parameters.kwarg:
        ways.add("further keywords")
    return ways


def _defaults(parameters: ast.arguments) -> dict[str, str | None]:
    """Return the default of each named parameter as text, or None if the parameter is required."""
    positional = parameters.posonlyargs + parameters.args
    defaults = [*[None] * (len(positional) - len(parameters.defaults)), *parameters.defaults, *parameters.kw_defaults]
    pairs = zip(positional + parameters.kwonlyargs, defaults, strict=True)
    return {parameter.arg: ast.unparse(default) if default else None for parameter, default in pairs}
