"""The previous release beside the present one, in this process: its packages under another name.

Its modules are read from the archive that skew tests unpack. Every import of its own packages is
led to ``previous_…``, but for modules whose text, and that of all they import, is the same in both
releases: those are shared, and so are the errors, of which the present ones are a superset. What
passes between the two is translated by the names of its classes and fields, as it would be on a
wire; fields, and members of sets, that the other side does not know are dropped.
"""

from __future__ import annotations

import ast
import enum
import importlib
import importlib.abc
import importlib.machinery
import importlib.util
import re
import sys
import zipfile
from collections.abc import Iterator, Sequence
from functools import cache
from types import ModuleType
from typing import Any

from msgspec import Struct

from tests.previous_release import ARCHIVE, VERSION
from tests.sim.previous_names import CLASSES, ERRORS, FIELDS, METHODS
from tests.source_tree import ROOT, files, module_name
from tests.source_tree import text as text_of

PREFIX = "previous_"
PACKAGES = ("agent", "controlplane", "shared")
# Errors are caught by class, wherever they come from; and a process knows one form of each message
# of etcd's, which neither release uses here.
SHARED_BY_DECREE = frozenset({"shared.errors", "controlplane.store.etcd_pb2"})
# Packages whose modules are looked for at run time: each release has to find its own.
FEATURES = "controlplane.features"
SEARCHED = ("controlplane.commands", FEATURES)
# Modules that define errors which the present ports raise.
_PORT = re.compile(r"agent\.hypervisor\..+|.+\.port")
_OTHER_FIELDS = FIELDS | {previous: today for today, previous in FIELDS.items()}
_CLASSES_TODAY = {previous: today for today, previous in CLASSES.items()}


def load(name: str) -> ModuleType:
    """Return a module of the previous release, by the name that it has there."""
    _install()
    importlib.import_module("tests.worlds.missing_calls")
    return importlib.import_module(_its_name(name))


def to_previous(value: Any) -> Any:
    """Return what a value of the present release is in the previous one."""
    return _translated(value, _its_class)


def to_present(value: Any) -> Any:
    return _translated(value, _our_class)


class Translated:
    """A port of the present release, as the previous one uses it."""

    def __init__(self, port: Any) -> None:
        self._port = port

    def __getattr__(self, name: str) -> Any:
        # A method that one port has renamed may still have its name in another port.
        found = getattr(self._port, name if hasattr(self._port, name) else METHODS.get(name, name))
        if not callable(found):
            return found

        def call(*arguments: Any, **named: Any) -> Any:
            result = found(
                *map(to_present, arguments),
                **{key: to_present(value) for key, value in named.items()},
            )
            return _awaited(result) if hasattr(result, "__await__") else to_previous(result)

        return call


def _its_name(name: str) -> str:
    return name if name in _shared() else PREFIX + name


@cache
def _its_class(kind: type) -> Any:
    """Return the previous release's class that is ``kind`` in the present one."""
    if kind.__module__.startswith(PREFIX) or kind.__module__ in _shared():
        return kind
    if kind.__module__ in _texts() and hasattr(load(kind.__module__), kind.__name__):
        return getattr(load(kind.__module__), kind.__name__)
    names = {kind.__name__, CLASSES.get(kind.__name__, kind.__name__)}
    return _most_similar(kind, names, {_its_name(name): text for name, text in _texts().items()})


@cache
def _our_class(kind: type) -> Any:
    """Return the present release's class that is ``kind`` in the previous one."""
    if not kind.__module__.startswith(PREFIX):
        return kind
    names = {kind.__name__, _CLASSES_TODAY.get(kind.__name__, kind.__name__)}
    return _most_similar(kind, names, _present_texts())


def _most_similar(kind: type, names: set[str], texts: dict[str, str]) -> Any:
    """Return the class with one of ``names`` whose fields are closest to those of ``kind``.

    Classes move between modules from one release to the next, and a name may occur more than once.
    """
    _install()
    candidates = [
        getattr(importlib.import_module(module), name)
        for module, text in texts.items()
        for name in sorted(names)
        if f"\nclass {name}(" in text and ".cli." not in module
    ]
    assert candidates, f"the other release has no {kind.__name__}: see previous_names.py"
    home = kind.__module__.rpartition(".")[2]
    return min(
        candidates,
        key=lambda other: (
            len(_members(other) ^ _members(kind)),
            not other.__module__.endswith(f".{home}"),
        ),
    )


def _members(kind: Any) -> set[str]:
    return set(getattr(kind, "__struct_fields__", None) or getattr(kind, "__members__", ()))


@cache
def _present_texts() -> dict[str, str]:
    return {module_name(file): text_of(file) for file in files(*PACKAGES)}


async def _awaited(result: Any) -> Any:
    got = await result
    return Translated(got) if hasattr(got, "receive") else to_previous(got)


def _translated(value: Any, other: Any) -> Any:
    if isinstance(value, Struct):
        kind = other(type(value))
        if kind is type(value):
            return value
        known = kind.__struct_fields__
        return kind(
            **{
                name: _translated(getattr(value, field), other)
                for field in type(value).__struct_fields__
                if (name := field if field in known else _OTHER_FIELDS.get(field)) in known
            }
        )
    if isinstance(value, enum.Enum):
        return other(type(value))(value.value)
    if isinstance(value, frozenset):
        return frozenset(_translated(each, other) for each in value if _is_known(each, other))
    if type(value) in (tuple, list):
        return type(value)(_translated(each, other) for each in value)
    if isinstance(value, dict):
        return {key: _translated(each, other) for key, each in value.items()}
    return value


def _is_known(value: Any, other: Any) -> bool:
    """Return whether the other side knows a member of a set, like a permission."""
    if not isinstance(value, enum.Enum):
        return True
    kind = other(type(value))
    return any(each.value == value.value for each in kind)


class _Loader(importlib.abc.Loader):
    def __init__(self, name: str) -> None:
        self._name = name

    def exec_module(self, module: ModuleType) -> None:
        module.__file__ = path = _path(self._name)
        code = compile(_renamed(_texts()[self._name]), path, "exec", dont_inherit=True)
        exec(code, module.__dict__)
        if _PORT.fullmatch(self._name) and _present_text(self._name) is not None:
            moved = importlib.import_module(ERRORS.get(self._name, self._name))
            for name, kind in (vars(importlib.import_module(self._name)) | vars(moved)).items():
                if isinstance(kind, type) and issubclass(kind, Exception):
                    setattr(module, name, kind)


class _Finder(importlib.abc.MetaPathFinder):
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        name = fullname.removeprefix(PREFIX)
        if name == fullname or name not in _texts():
            return None
        package = any(each.startswith(f"{name}.") for each in _texts())
        spec = importlib.machinery.ModuleSpec(fullname, _Loader(name), is_package=package)
        if package:
            spec.submodule_search_locations = [_path(name).removesuffix(".py")]
        return spec


@cache
def _install() -> None:
    sys.meta_path.insert(0, _Finder())


@cache
def _texts() -> dict[str, str]:
    """Return the source of every module of the previous release, by its name."""
    found: dict[str, str] = {}
    with zipfile.ZipFile(ARCHIVE) as archive:
        for path in archive.namelist():
            inside = path.removeprefix(f"novacron-{VERSION}/")
            if inside.endswith(".py") and inside.split("/")[0] in PACKAGES:
                name = inside.removesuffix(".py").replace("/", ".").removesuffix(".__init__")
                found[name] = archive.read(path).decode()
    return found


@cache
def _shared() -> frozenset[str]:
    """Return the modules that both releases have in common, with all that they import."""
    same = {name for name, text in _texts().items() if _present_text(name) == text}
    same = {name for name in same if not name.startswith(SEARCHED)}
    same |= SHARED_BY_DECREE
    while True:
        others = {
            name
            for name in same - SHARED_BY_DECREE
            if any(used not in same for used in _imports(ast.parse(_texts()[name])))
        }
        if not others:
            return frozenset(same)
        same -= others


def _present_text(name: str) -> str | None:
    for path in (f"{name.replace('.', '/')}.py", f"{name.replace('.', '/')}/__init__.py"):
        if (ROOT / path).exists():
            return (ROOT / path).read_text()
    return None


def _imports(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and _is_ours(node.module):
            for name in node.names:
                inner = f"{node.module}.{name.name}"
                yield inner if inner in _texts() else str(node.module)


def _renamed(text: str) -> ast.Module:
    """Parse a module and lead its imports to where its release's modules are."""
    tree = ast.parse(text)
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and _is_ours(node.module):
            names = {f"{node.module}.{name.name}" for name in node.names} & _texts().keys()
            wanted = names or {str(node.module)}
            if not wanted <= _shared():
                node.module = f"{PREFIX}{node.module}"
        elif isinstance(node, ast.Constant) and node.value in (FEATURES, f"{FEATURES}."):
            node.value = f"{PREFIX}{node.value!s}"
        elif isinstance(node, ast.Import):
            assert not any(_is_ours(name.name) for name in node.names), "imports are from-imports"
    return tree


def _is_ours(module: str | None) -> bool:
    return module is not None and module.split(".")[0] in PACKAGES


def _path(name: str) -> str:
    return f"{ARCHIVE}/novacron-{VERSION}/{name.replace('.', '/')}.py"
