"""Renders the SDK's typed methods from the route table, in one module for each resource."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from msgspec import Struct, inspect

from controlplane.api.route import Route
from controlplane.services.schemas.requests import NoBody
from controlplane.services.schemas.views import OperationView
from shared.version import VERSION
from tests import previous_release
from tests.reference import sdk_inputs, sdk_views
from tests.reference.client_routes import CLIENT_ROUTES
from tests.reference.sdk_inputs import annotation, declaration, description, docstring
from tests.reference.sdk_names import is_list, is_paged, name_of, parameter
from tests.reference.sdk_views import fields
from tests.source_tree import ROOT

# Writes that ignore idempotency keys, and why they can be repeated all the same.
SAFE_TO_REPEAT = {
    "POST /api/v1/capacity/fit": "changes nothing",
    "POST /api/v1/maintenance-runs/{maintenance_run}/actions/renew": "only renews once more",
    "POST /api/v1/maintenance-runs/{maintenance_run}/actions/report": "a repetition does nothing",
    "POST /api/v1/placement-plans": "changes nothing",
    "POST /api/v1/sessions/actions/renew": "a repetition within a minute is allowed",
}
# By the start of a method's name: how much longer than usual its response may take.
EXTRA_TIMEOUTS_S = {
    "backup_targets.adopt": 900,  # reads the list of all backups
    "backup_targets.copy": 600,  # lists the bucket
    "backups.list_files": 300,  # replays a file system's journal
    "forecasts.": 150,  # places VMs until the cluster is full
    "import_sources.": 60,  # contacts the source
    "imports.": 60,
}
# The operation that it returns is somebody else's, and does not succeed.
WITHOUT_WAITING = frozenset({"operations.cancel"})
# The first statement of a method.
PROLOGUES = {
    "backups.download_file": "entry = self.list_files(backup, path=path, limit=1).entry",
    "images.create": (
        "if not any(origin not in (UNSET, None) for origin in (source, catalog)):\n"
        '            options.setdefault("wait", False)  # The operation ends after the upload.'
    ),
}
# The operation waits for the caller in this phase, so the method returns there.
RETURNS_IN = {"backups.export": "transfer", "vms.export": "transfer"}
BASES = {"events": "EventFollowing", "exports": "ExportReading", "operations": "OperationWaiting"}
# Parameters that the methods set themselves, or that only streams take.
HIDDEN = frozenset({"cursor", "dry_run", "objects", "progress", "view"})

GENERATED = "Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module."
# Ruff removes those that a module does not use.
IMPORTS = """
from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime
from typing import Any, Literal, Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..backup_files import read_file
from ..calls import FORM, Calls, OperationOptions, Resource, WriteOptions, segment
from ..disk_stream import ExportReading
from ..transport import Page
from ..watching import EventFollowing, OperationWaiting
"""


def resources() -> dict[str, list[Route]]:
    found: dict[str, list[Route]] = {}
    for route in CLIENT_ROUTES:
        found.setdefault(name_of(route)[0], []).append(route)
    return dict(sorted(found.items()))


def files() -> list[str]:
    modules = (f"sdk/resources/{name}.py" for name in ("__init__", *resources()))
    return ["sdk/inputs.py", "sdk/route_facts.py", *modules]


def render(file: str) -> str:
    return _formatted()[file]


@cache
def _formatted() -> dict[str, str]:
    modules = (_resource(name, routes) for name, routes in resources().items())
    texts = (sdk_inputs.render(), _route_facts(), _index(), *modules)
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "sdk/resources").mkdir(parents=True)
        for file, text in zip(files(), texts, strict=True):
            Path(scratch, file).write_text(text)
        options = ("--quiet", "--no-cache", "--config", str(ROOT / "pyproject.toml"), ".")
        for words in (("format",), ("check", "--fix", "--select", "I,F401,RUF036"), ("format",)):
            command = (sys.executable, "-m", "ruff", *words, *options)
            subprocess.run(command, cwd=scratch, check=True)
        return {file: Path(scratch, file).read_text() for file in files()}


def _route_facts() -> str:
    writes = {
        f"{route.method} {route.path}"
        for route in CLIENT_ROUTES
        if route.method != "GET" and (route.answers_once or not route.changes)
    }
    patterns = sorted(re.sub(r"{\w+}", "{}", write) for write in writes - SAFE_TO_REPEAT.keys())
    return (
        f'"""Lists what the transport knows about releases and routes.\n\n{GENERATED}\n"""\n'
        f"from __future__ import annotations\n\nVERSION = {VERSION!r}\n"
        f"PREVIOUS_RELEASE = {previous_release.VERSION.rpartition('.')[0]!r}\n"
        "# Writes that ignore an idempotency key, and are not safe to repeat; {} is any name.\n"
        f"UNREPEATABLE = {tuple(patterns)}\n"
    )


def _class_name(resource: str) -> str:
    return resource.title().replace("_", "") + "Resource"


def _index() -> str:
    imports = (f"from .{name} import {_class_name(name)}\n" for name in resources())
    properties = (
        f"    @property\n    def {name}(self) -> {_class_name(name)}:\n"
        f"        return {_class_name(name)}(self._calls)\n"
        for name in resources()
    )
    return (
        f'"""Gives the client an attribute for each part of the API.\n\n{GENERATED}\n"""\n'
        f"from __future__ import annotations\n\nfrom ..calls import Calls\n{''.join(imports)}"
        f"class Resources:\n    _calls: Calls\n{''.join(properties)}"
    )


def _resource(name: str, routes: list[Route]) -> str:
    body = "".join(method for route in routes for method in _methods(route))
    used = set(re.findall(r"(?<![\w.])\w+", body))
    views = "".join(
        f"from ..views.{module} import {kind.__name__}\n"
        for kind, module in sdk_views.places().items()
        if kind.__name__ in used and module != "errors"
    )
    return (
        f'"""Defines the methods of ``client.{name}``.\n\n{GENERATED}\n"""\n{IMPORTS}{views}'
        f"class {_class_name(name)}({BASES.get(name, 'Resource')}):\n{body}"
    )


def _methods(route: Route) -> Iterator[str]:
    """Yield a route's method, and one more for its dry run or its short list."""
    name = name_of(route)[1]
    yield _method(route, name, route.summary, route.view, {})
    if "dry_run" in route.query.__struct_fields__:
        plan = route.plan_view if route.plans or route.view is OperationView else route.view
        summary = f"Return what ``{name}`` would do, and change nothing"
        yield _method(route, f"plan_{name}", summary, plan, {"dry_run": "True"})
    if route.rows is not None:
        summary = f"{route.summary}, in a short form"
        yield _method(route, f"{name}_rows", summary, route.rows, {"view": '"row"'})


def _method(
    route: Route, name: str, summary: str, view: type[Struct] | None, fixed: dict[str, str]
) -> str:
    """``fixed`` has the parameters of the query that the method sets itself."""
    full_name = f"{name_of(route)[0]}.{name}"
    hidden = HIDDEN if "dry_run" in fixed else HIDDEN | {"replaces"}
    hidden -= set() if is_paged(route) else {"cursor"}
    asked = [field for field in fields(route.query) if field.name not in hidden]
    names = [f"{parameter(part)}: str" for part in re.findall(r"{(\w+)}", route.path)]
    keywords = [declaration(field, "inputs.") for field in fields(route.body)]
    keywords += [
        f"{field.name}: {annotation(field.type).removesuffix(' | None')}"
        + ("" if field.required else " | None = None")
        for field in asked
    ]
    query = {field.name: field.name for field in asked} | fixed
    returns, call = _call(route, full_name, view, query)
    if route.uploads:
        names.append("file: str | os.PathLike[str]")
        keywords += ["wait: bool = True", "timeout_s: float | None = None"]
    if route.document and route.method != "GET":
        names.append("document: Mapping[str, Any]")
    parameters = ["self", *names, *(["*", *keywords] if keywords else [])]
    if "**options" in call:
        options = "OperationOptions" if ".operate(" in call else "WriteOptions"
        parameters.append(f"**options: Unpack[{options}]")
    notes = (description(kind) for kind in (route.body, route.query) if _is_explained(kind, hidden))
    paging = "Returns all pages, or the first ``limit`` items." if is_paged(route) else ""
    early = "Returns when ``exports.read`` can begin." if full_name in RETURNS_IN else ""
    text = docstring(8, f"{summary}.", *notes, paging, early, f"``{route.method} {route.path}``")
    prologue = f"        {PROLOGUES[full_name]}\n" if full_name in PROLOGUES else ""
    return (
        f"    def {name}({', '.join(parameters)}) -> {returns}:\n{text}{prologue}        {call}\n"
    )


def _is_explained(kind: type[Struct], hidden: frozenset[str]) -> bool:
    return not set(kind.__struct_fields__) <= hidden | {"limit"}


def _call(
    route: Route, name: str, view: type[Struct] | None, query: dict[str, str]
) -> tuple[str, str]:
    """Return a method's return type and its last statement."""
    path = re.sub(r"{(\w+)}", lambda found: f"{{segment({parameter(found[1])})}}", route.path)
    path = f'f"{path}"' if "{" in path else f'"{path}"'
    if route.uploads:
        arguments = f"{path}, {_mapping(query)}, file, wait, timeout_s"
        return "OperationView", f"return self._calls.upload({arguments})"
    if name == "backups.download_file":
        arguments = f"self._calls.transport, {path}, path, entry, self._calls.tenant"
        return "Iterator[bytes]", f"return read_file({arguments}, allow_clear=allow_clear)"
    if route.streams:
        arguments = f"{path}, {_mapping(query)}, {route.text.partition(';')[0]!r}"
        return "Iterator[bytes]", f"return self._calls.download({arguments})"
    if is_paged(route):
        del query["limit"]
        arguments = f"{_item(view)}, {path}, {_mapping(query)}, limit"
        return f"tuple[{_item(view)}, ...]", f"return self._calls.collect({arguments})"
    arguments = f'"{route.method}", {path}, {_arguments(route, name, query)}'.removesuffix(", ")
    if view is OperationView and route.method != "GET" and name not in WITHOUT_WAITING:
        if name in RETURNS_IN:
            arguments = arguments.replace("**", f'phase="{RETURNS_IN[name]}", **')
        return "OperationView", f"return self._calls.operate({arguments})"
    send = f"self._calls.send({arguments})"
    if view is NoBody:
        return "None", send
    if view is None and route.text != "application/json":
        return "bytes", f"return {send}.body"
    if is_list(route):
        return f"tuple[{_item(view)}, ...]", f"return {send}.decode(Page[{_item(view)}]).items"
    returns = "dict[str, Any]" if view is None else view.__name__
    returns = f"tuple[{returns}, ...]" if route.several else returns
    return returns, f"return {send}.decode({returns})"


def _arguments(route: Route, name: str, query: dict[str, str]) -> str:
    """Return the arguments of ``Calls.send`` after the path."""
    body = _mapping({field.name: field.name for field in fields(route.body)})
    if route.method in ("GET", "DELETE"):
        body = "None"
    elif route.document:
        body = "document"
    starts = [start for start in EXTRA_TIMEOUTS_S if name.replace(".plan_", ".").startswith(start)]
    extra_s = str(EXTRA_TIMEOUTS_S[starts[0]]) if starts else "None"
    if "wait" in query:
        extra_s = "wait or 0"
    arguments = [_mapping(query) if query else "None", body, extra_s]
    if route.form:
        arguments[-1:] = ["0", "FORM"]
    while arguments and arguments[-1] == "None":
        arguments.pop()
    takes_options = (route.changes or route.document) and route.method != "GET"
    return ", ".join(
        [*arguments, *(["**options"] if takes_options and "dry_run" not in query else [])]
    )


def _mapping(values: dict[str, str]) -> str:
    return "{" + ", ".join(f'"{name}": {value}' for name, value in values.items()) + "}"


def _item(view: type[Struct] | None) -> str:
    """Return the name of the type of a list's items."""
    assert view is not None
    (items,) = (field.type for field in fields(view) if field.name == "items")
    assert isinstance(items, inspect.VarTupleType)
    return annotation(items.item_type)
