"""Finds in the source every kind of event and every audit action that the control plane records.

The first argument of ``transaction.event`` and ``transaction.audit`` is followed through variables,
constants and the callers of its function, down to string literals.
"""

from __future__ import annotations

import ast
import importlib
import itertools
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from controlplane.commands.operations import REQUESTS
from controlplane.commands.resources.shares import POOL, SHAREABLE
from controlplane.state.record_kinds import RESOURCES
from shared.derived.states import VmAction
from tests import source_tree

Function = ast.FunctionDef | ast.AsyncFunctionDef

# The values of expressions that do not lead to literals, by file name and source text.
VALUES: dict[tuple[str, str], set[str]] = {
    ("keys.py", "_EVENTS[status.state]"): {
        "tenant.key_available",
        "tenant.key_unreachable",
        "tenant.key_refused",
    },
    ("actions.py", "entry.outcome.value"): {"acted", "would_act", "skipped"},
    ("found_restores.py", "lost.kind"): {"vm.restore", "vm.import"},
    ("accounts.py", "word"): {"user", "service_account"},
    ("adoption.py", "report.power.value"): {
        *("absent", "running", "paused", "stopped", "shut_off", "crashed", "failed"),
    },
    ("reports.py", "report.power.value"): {"running", "paused"},
    ("consoles.py", "self.kind.value"): {"serial", "vnc", "screenshot"},
    ("library.py", "RESOURCES[kind].replace('-', '_')"): {
        word.replace("-", "_") for word in RESOURCES.values()
    },
    ("nodes.py", "self.state.value"): {"ready", "silent"},
    ("operations.py", "operation.kind"): set(REQUESTS),
    ("drills.py", "kind"): {"recovery_plan.test", "vm.clone_copy"},
    ("failovers.py", "self.kind"): {"recovery_plan.failover", "recovery_plan.migrate"},
    ("keeping.py", "deleted.kind"): {"vm", "volume"},
    ("purging.py", "kind"): {"vm", "volume"},
    ("progress.py", "_EVENTS[instance.state]"): {
        "vm.running",
        "vm.stopped",
        "vm.failed",
        "vm.gone",
    },
    ("requests.py", "self.action"): {"start", "shutdown", "stop", "reboot", "delete"},
    ("shares.py", "self.kind"): {*SHAREABLE, POOL},
    ("vms.py", "self.action"): set(VmAction) - {VmAction.DELETE},
}


@dataclass(frozen=True)
class Place:
    file: str
    function: Function


class Source:
    """The modules in which commands decide: only they have a transaction."""

    def __init__(self) -> None:
        self._calls: dict[str, list[tuple[Place, ast.Call]]] = defaultdict(list)
        self._functions: dict[tuple[str, str], Function] = {}
        for file in source_tree.files("controlplane"):
            if "ransaction" in source_tree.text(file):
                self._read(file)

    def recorded(self, method: str) -> Iterator[tuple[str, Place, ast.Call]]:
        """Yield each kind that is passed to ``event`` or ``audit``, with that call."""
        for place, call in self._calls[f".{method}"]:
            for kind in sorted(self._values(place, call.args[0])):
                yield kind, place, call

    def _read(self, file: str) -> None:
        for statement in source_tree.tree(file).body:
            for function in statement.body if isinstance(statement, ast.ClassDef) else [statement]:
                if isinstance(function, Function):
                    self._functions[file, function.name] = function
                    for call in ast.walk(function):
                        if isinstance(call, ast.Call):
                            self._calls[_callee(call)].append((Place(file, function), call))

    def _values(self, place: Place, node: ast.expr) -> set[str]:
        key = place.file.rpartition("/")[2], ast.unparse(node)
        if key in VALUES:
            return VALUES[key]
        match node:
            case ast.Constant(str(value)):
                return {value}
            case ast.FormattedValue(value):
                return self._values(place, value)
            case ast.IfExp(_, body, orelse):
                return self._values(place, body) | self._values(place, orelse)
            case ast.JoinedStr(parts):
                choices = (self._values(place, part) for part in parts)
                return {"".join(words) for words in itertools.product(*choices)}
            case ast.Name() | ast.Call() if origins := self._origins(place, node):
                return set().union(*(self._values(*origin) for origin in origins))
        raise AssertionError(
            f"{place.file}:{node.lineno} records a kind that cannot be traced to literals: add "
            f"{key} with its possible values to VALUES in tests/reference/recorded_kinds.py"
        )

    def _origins(self, place: Place, node: ast.Name | ast.Call) -> list[tuple[Place, ast.expr]]:
        """Return the expressions that a function returns, or from which a name gets its value."""
        if isinstance(node, ast.Call):
            called = self._functions.get((place.file, _callee(node)))
            if called is None:
                return []
            returns = (each.value for each in ast.walk(called) if isinstance(each, ast.Return))
            return [(Place(place.file, called), value) for value in returns if value]
        function = place.function
        assigned = (pair for each in ast.walk(function) for pair in _assignments(each))
        if local := [(place, value) for name, value in assigned if name == node.id]:
            return local
        if node.id in (each.arg for each in (*function.args.args, *function.args.kwonlyargs)):
            return list(self._arguments(place, node.id))
        module = importlib.import_module(source_tree.module_name(place.file))
        constant = getattr(module, node.id, None)
        return [(place, ast.Constant(constant))] if isinstance(constant, str) else []

    def _arguments(self, called: Place, name: str) -> Iterator[tuple[Place, ast.expr]]:
        function = called.function
        names = [each.arg for each in function.args.args]
        callee = f".{function.name}" if names[:1] == ["self"] else function.name
        for place, call in self._calls[callee]:
            if place.file == called.file or (place.file, function.name) not in self._functions:
                positional = (each for each in names if each != "self")
                given = dict(zip(positional, call.args, strict=False))
                given |= {each.arg: each.value for each in call.keywords if each.arg}
                if name in given:
                    yield place, given[name]


def _callee(call: ast.Call) -> str:
    """Return the name of a function, or a dot and the name of a method."""
    if isinstance(call.func, ast.Attribute):
        return f".{call.func.attr}"
    return call.func.id if isinstance(call.func, ast.Name) else ""


def _assignments(node: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    if isinstance(node, ast.Assign):
        yield from _bound(node.targets[0], node.value)


def _bound(target: ast.expr, value: ast.expr) -> Iterator[tuple[str, ast.expr]]:
    match target, value:
        case ast.Name(name), _:
            yield name, value
        case ast.Tuple(), ast.IfExp(_, body, orelse):
            yield from _bound(target, body)
            yield from _bound(target, orelse)
        case ast.Tuple(targets), ast.Tuple(values):
            for pair in zip(targets, values, strict=False):
                yield from _bound(*pair)
