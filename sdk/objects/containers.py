"""Makes a container VM or template comparable: the API hides variables' values, and adds fields."""

from __future__ import annotations

from typing import Any

from .inventory import Inventory
from .shapes import FieldPath, Fields, value_at, without

CONTAINER: FieldPath = ("spec", "container")
ENV: FieldPath = (*CONTAINER, "env")
# Stands for a secret in a view; as a variable's value in a request, it keeps the present one.
SECRET = "(secret)"


def with_env_values(live: Fields, fields: Fields, previous: Fields | None) -> Fields:
    """Return a view with the values that its variables had; by default the declared ones."""
    declared, present = value_at(fields, ENV), value_at(live, ENV)
    if not (declared and present):
        return live
    known = value_at(previous, ENV) or declared
    values = {
        name: known[name]
        for name, value in present.items()
        if value and known.get(name) is not None and declared.get(name) != SECRET
    }
    return _with_value(live, ENV, present | values)


def with_next_image(live: Fields) -> Fields:
    """Return a VM's view in which a pending image is that of the root disk."""
    if not live.get("next_image"):
        return live
    root, *others = live["spec"]["disks"]
    source = (root["source"] or {}) | {"image": live["next_image"]}
    return _with_value(live, ("spec", "disks"), [root | {"source": source}, *others])


def with_declared_image(patch: Fields, fields: Fields, view: Fields) -> Fields:
    """Add a new image to a patch of settings, so that the old image never starts with them."""
    if not (value_at(patch, CONTAINER) and value_at(view, CONTAINER)):
        return patch
    root = with_next_image(view)["spec"]["disks"][0]
    disks = (disk for disk in fields["spec"].get("disks") or () if disk["name"] == root["name"])
    image = value_at(next(disks, None), ("source", "image"))
    is_new = image not in (None, value_at(root, ("source", "image")))
    return patch | {"next_image": image} if is_new else patch


def with_server_values(inventory: Inventory, fields: Fields, live: Fields) -> Fields:
    """Return a container VM's declared fields as the server completes them."""
    fields = fields | {"spec": without(fields["spec"], "display")}
    path = ("spec", "boot", "cmdline")
    declared, actual = value_at(fields, path), value_at(live, path)
    if declared is not None and f" {actual}".endswith(f" {declared}".rstrip()):
        fields = _with_value(fields, path, actual)
    env, present = value_at(fields, ENV), value_at(live, ENV)
    if env is None or not fields.get("template"):
        return fields
    templates = inventory.named("template", fields["template"])
    # Of a deleted template it is unknown which variables it had, so all stay.
    names = [name for view in templates or [live] for name in value_at(view, ENV) or ()]
    return _with_value(
        fields, ENV, {name: present[name] for name in names if name in present} | env
    )


def _with_value(fields: Fields, path: FieldPath, value: Any) -> Fields:
    name = str(path[0])
    return fields | {name: _with_value(fields[name], path[1:], value) if path[1:] else value}
