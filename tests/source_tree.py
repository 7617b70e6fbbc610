"""The source as data, for the tests that hold the tree to its rules."""

from __future__ import annotations

import ast
import gc
import re
from collections.abc import Iterator, Mapping, Set
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parent.parent
PACKAGES = ("agent", "controlplane", "novacron_watchdog", "sdk", "shared", "standalone", "vault")
# Made by protoc; its own test regenerates it.
GENERATED = frozenset(
    {"controlplane/store/etcd_pb2.py", "controlplane/cli/terraform/plugin_pb2.py"}
)
FEATURES = "controlplane.features"
# The fixed names of a feature's modules and packages, and the layer whose rules each one follows.
ROLES = {
    "commands": "commands",
    "services": "services",
    "schemas": "services",
    "checks": "services",
    "routes": "api",
    "reconcilers": "reconcilers",
    "sagas": "sagas",
    "feature": "feature",
}
Function = ast.FunctionDef | ast.AsyncFunctionDef
_WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")


@cache
def _files(folder: str) -> list[str]:
    return [str(path.relative_to(ROOT)) for path in (ROOT / folder).rglob("*.py")]


def files(*folders: str) -> list[str]:
    """Return the hand-written Python files below some folders, as paths from the root."""
    names = sorted(name for folder in folders for name in _files(folder))
    return [name for name in names if name not in GENERATED]


@cache
def text(file: str) -> str:
    return (ROOT / file).read_text(encoding="utf-8")


@cache
def tree(file: str) -> ast.Module:
    parsed = ast.parse(text(file))
    # The trees have millions of nodes, which each full collection would visit again.
    gc.freeze()
    return parsed


@cache
def nodes(file: str) -> tuple[ast.AST, ...]:
    """Return all nodes of a file's syntax tree."""
    return tuple(ast.walk(tree(file)))


class Outline(NamedTuple):
    """What the rules ask of every file; ``functions`` has the name and the lines of each."""

    docstring: str | None
    functions: tuple[tuple[str, int], ...]
    imports: tuple[ast.Import | ast.ImportFrom, ...]


@cache
def outline(file: str) -> Outline:
    # No other rule reads the trees of tests, which would take most of the memory.
    parsed = ast.parse(text(file)) if file.startswith("tests/") else tree(file)
    found = _statements(parsed)
    return Outline(
        ast.get_docstring(parsed),
        tuple(
            (each.name, (each.end_lineno or each.lineno) - each.lineno + 1)
            for each in found
            if isinstance(each, Function)
        ),
        tuple(each for each in found if isinstance(each, ast.Import | ast.ImportFrom)),
    )


def _statements(module: ast.Module) -> list[ast.AST]:
    """Return the statements at any depth, without visiting the far more numerous expressions."""
    found: list[ast.AST] = [module]
    for node in found:
        if hasattr(node, "body") or isinstance(node, ast.Match):
            for block in ("body", "handlers", "orelse", "finalbody", "cases"):
                found.extend(getattr(node, block, ()))
    return found


@cache
def module_name(file: str) -> str:
    parts = Path(file).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def feature_of(module: str) -> str | None:
    """Return the name of the feature that a module belongs to."""
    parts = module.split(".")
    return parts[2] if module.startswith(f"{FEATURES}.") and parts[2] != "installed" else None


def in_core_terms(module: str) -> str:
    """Return a feature's module as if it were in the core layer of its role; others unchanged."""
    feature, role = feature_of(module), (*module.split("."), "", "", "")[3]
    return f"controlplane.{ROLES[role]}.{feature}" if feature and role in ROLES else module


def files_of_layer(layer: str) -> list[str]:
    """Return the files of a folder or module, and those with its role in features."""
    name = layer.removesuffix(".py").replace("/", ".")
    return [
        file
        for file in files(*PACKAGES)
        if f"{in_core_terms(module_name(file))}.".startswith(f"{name}.")
    ]


@cache
def modules() -> frozenset[str]:
    return frozenset(module_name(file) for file in files(*PACKAGES, "tests"))


@cache
def imports(file: str) -> frozenset[str]:
    """Return the full names of what a file imports, wherever in it the import stands."""
    return frozenset(_imports(file))


def imports_any(file: str, package: str) -> bool:
    return any(name == package or name.startswith(package + ".") for name in imports(file))


def circles(graph: Mapping[str, Set[str]]) -> list[list[str]]:
    """Return what remains when everything that needs nothing else is taken away, again and again,
    from both ends."""
    left = {name: set(others) - {name} for name, others in graph.items()}
    while True:
        needed = {other for others in left.values() for other in others}
        kept = {
            name: others & left.keys()
            for name, others in left.items()
            if others & left.keys() and name in needed
        }
        if kept.keys() == left.keys():
            return [sorted(left)] if left else []
        left = kept


def functions(file: str) -> list[Function]:
    return [found for found in _statements(tree(file)) if isinstance(found, Function)]


def words(identifier: str) -> set[str]:
    """Return the words an identifier is made of, in lowercase."""
    return {word.lower() for word in _WORD.findall(identifier)}


def dotted(expression: ast.expr) -> str:
    """Return ``a.b.c`` for such an expression, and nothing for any other."""
    if isinstance(expression, ast.Name):
        return expression.id
    if isinstance(expression, ast.Attribute):
        prefix = dotted(expression.value)
        return f"{prefix}.{expression.attr}" if prefix else ""
    return ""


def _imports(file: str) -> Iterator[str]:
    for found in outline(file).imports:
        if isinstance(found, ast.Import):
            yield from (alias.name for alias in found.names)
        else:
            # The SDK is installed under two names.
            assert not found.level or file.startswith("sdk/"), f"{file} imports relatively"
            package = Path(file).parts[: -found.level] if found.level else ()
            module = ".".join(filter(None, (*package, found.module)))
            for alias in found.names:
                full = f"{module}.{alias.name}"
                # ``from a import b`` is the module a.b, or a name within a.
                yield full if full in modules() else module
