"""Lists the objects that exist, and writes them as files that `novacron apply` accepts."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from controlplane.cli.core.errors import WrongUsage
from sdk.objects import KINDS, Fields, Inventory, Kind, Shape
from sdk.objects.containers import ENV
from sdk.objects.shapes import FieldPath, value_at, without

_EMPTY: tuple[object, ...] = (None, "", [], {})


def existing(inventory: Inventory, *, with_cluster: bool) -> Iterator[tuple[Kind, Fields]]:
    """Yield the tenant's objects that a file can declare, and also the cluster's if asked."""
    for kind in KINDS.values():
        if not (kind.has_tenant or with_cluster):
            continue
        for view in inventory.readable(kind.name):
            is_included = inventory.is_own(view) if view.get("tenant") else with_cluster
            if is_included and kind.is_declarable(view) and not kind.obstacle(view):
                yield kind, view


def exported(kind: Kind, described: Fields) -> Fields:
    """Return the fields of an object without those that have their default."""
    fields: Fields = _pruned(described, kind, ())
    return fields


def write_files(directory: Path, inventories: list[Inventory]) -> dict[str, int]:
    """Write one file for each kind, and return the number of objects by file name.

    Objects of the first inventory name their tenant only if there are several.
    """
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise WrongUsage(f"{directory} is not an empty directory", "name a new one")
    documents: dict[str, list[Fields]] = {}
    for inventory in inventories:
        for kind, view in existing(inventory, with_cluster=inventory is inventories[0]):
            head = {"kind": kind.name}
            if view.get("tenant") and inventories[1:]:
                head["tenant"] = inventory.me["tenant_name"]
            fields = _with_variables(kind, exported(kind, kind.describe(inventory, view)))
            name = {kind.identity: fields[kind.identity]}
            documents.setdefault(f"{kind.name}s.yaml", []).append(head | name | fields)
    directory.mkdir(parents=True, exist_ok=True)
    for file, items in documents.items():
        text = yaml.safe_dump_all(items, sort_keys=False, allow_unicode=True, width=100)
        (directory / file).write_text(text, encoding="utf-8")
    return {file: len(items) for file, items in documents.items()}


def _pruned(value: Any, kind: Kind, path: FieldPath) -> Any:
    if isinstance(value, list):
        return [_pruned(item, kind, (*path, index)) for index, item in enumerate(value)]
    shape = kind.shape.at(*path)
    if not isinstance(value, dict) or shape is None or shape.type != "object":
        return value
    pruned = {name: _pruned(item, kind, (*path, name)) for name, item in value.items()}
    omitted = [
        name
        for name, item in pruned.items()
        if name not in shape.required and _is_default(item, kind, (*path, name))
    ]
    return without(pruned, *omitted)


def _is_default(value: Any, kind: Kind, path: FieldPath) -> bool:
    if path == ("bills_stopped",):
        return value is None  # The default depends on the provider.
    if path[-2:] in (("container", "entrypoint"), ("container", "args")):
        return value is None  # An empty list replaces the image's.
    shapes: list[Shape] = list(filter(None, (kind.shape.at(*path), kind.view.at(*path))))
    default = next((shape.default for shape in shapes if shape.default is not None), None)
    if default is not None and value not in (None, {}):
        return bool(value == default)
    # A view has 0 or false for what does not apply to an object.
    is_unused = len(path) == 1 and not value
    return is_unused or value in _EMPTY


def _with_variables(kind: Kind, fields: Fields) -> Fields:
    """Replace the values that the API shows only in part, such as the URL of a chat."""
    for name, value in fields.items():
        if name in kind.secrets and isinstance(value, str) and value.endswith("…"):
            fields = fields | {name: _from_environment(kind, fields, name)}
    if env := value_at(fields, ENV):
        sources = {name: env[name] and _from_environment(kind, fields, name) for name in env}
        fields["spec"]["container"]["env"] = sources
    return fields


def _from_environment(kind: Kind, fields: Fields, name: str) -> Fields:
    variable = re.sub(r"\W", "_", f"{kind.name}_{fields['name']}_{name}").upper()
    return {"from": f"env {variable}"}
