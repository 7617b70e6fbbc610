"""Validates a resource's configuration, and plans its creation, change or deletion."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.core.invocation import Duration
from controlplane.cli.terraform.cluster import Approval, Cluster, Private
from controlplane.cli.terraform.diagnostics import Diagnostics
from controlplane.cli.terraform.schema import OPTIONS, PENDING, ResourceType
from controlplane.cli.terraform.values import (
    UNKNOWN,
    from_json,
    is_unknown,
    overlap,
    to_json,
    unknown_paths,
)
from sdk.errors import ApiError
from sdk.objects import Difference, Effect
from sdk.objects.shapes import FieldPath, Fields, Shape, set_at, value_at
from sdk.objects.vms import POWER, RESTART_LABEL

# Enough to download a large image, or to move a disk.
TIMEOUT_S = 1800.0
_UNPROTECT = "Set protected = false, and apply that first."
_EMPTY: dict[str, Any] = {"array": [], "map": {}, "boolean": False, "string": "", "integer": 0}


def timeout_s(attributes: Fields, action: str) -> float:
    """Return how long an action may wait. Raises BadParameter."""
    text = value_at(attributes, ("timeouts", action))
    return Duration().convert(text, None, None) if isinstance(text, str) else TIMEOUT_S


def validate(resource: ResourceType, config: Fields, diagnostics: Diagnostics) -> None:
    unknowns = list(unknown_paths(config))
    for error in resource.kind.validate(to_json(config, resource.kind.shape)):
        if not any(error.path[: len(unknown)] == unknown for unknown in unknowns):
            detail = f"{resource.label(error.path)} {error.message}."
            diagnostics.error("Invalid value", detail, error.path)
    for action in OPTIONS["timeouts"].fields:
        try:
            timeout_s(config, action)
        except click.BadParameter as error:
            diagnostics.error("Invalid timeout", f"{error.message}.", ("timeouts", action))


def plan_creation(resource: ResourceType, config: Fields, diagnostics: Diagnostics) -> Fields:
    kind = resource.kind
    if obstacle := kind.creation_obstacle(to_json(config, kind.shape)):
        diagnostics.error(f"Cannot create the {kind.name}", f"It {obstacle}.")
    unset = kind.secrets.difference(kind.shown_once).union(OPTIONS)
    return {
        name: config[name] if name in unset else _with_unknown_defaults(config[name], shape)
        for name, shape in resource.shape.fields.items()
    }


def _with_unknown_defaults(value: Any, shape: Shape) -> Any:
    if shape.type == "object" and isinstance(value, dict):
        return {
            name: _with_unknown_defaults(value[name], inner) for name, inner in shape.fields.items()
        }
    return UNKNOWN if value is None else value


def check_deletion(resource: ResourceType, prior: Fields, diagnostics: Diagnostics) -> None:
    if prior.get("protected"):
        name = f"{resource.kind.name} {prior['name']}"
        diagnostics.error(f"The {name} is protected", f"It cannot be destroyed. {_UNPROTECT}")


class Change:
    """Compares a configuration with the object as the last refresh saw it.

    Only what also differs from the prior state counts, since a plan can show nothing else.
    ``fields`` are the configured ones, and the defaults of those that were removed from the
    configuration. ``unverified`` names configured fields whose value in the object nobody knows.
    """

    def __init__(
        self,
        cluster: Cluster,
        resource: ResourceType,
        prior: Fields,
        config: Fields,
        private: Private,
    ) -> None:
        self._resource, self._prior, self._config = resource, prior, config
        kind = self._kind = resource.kind
        self.inventory = cluster.inventory_of(private)
        self.declared: Fields = to_json(config, kind.shape, prior)
        self.fields = dict(self.declared)
        self.differences: list[Difference] = []
        self.unverified: list[str] = []
        self._removed = [name for name in private.declared or () if name not in self.declared]
        self.view = private.view or cluster.fetch(kind, prior["id"], private)
        # An object that is still being created lacks some of its values.
        self.is_waiting = bool(prior[PENDING]) and self.declared == private.declared
        if self.view is not None and not self.is_waiting:
            self._compare(self.view, is_imported=private.declared is None)
        if self._is_in_other_tenant(cluster, private):
            reason = "an object cannot move to another tenant"
            self.differences.append(Difference(("tenant",), None, None, Effect.REPLACE, reason))

    def _compare(self, view: Fields, *, is_imported: bool) -> None:
        kind, previous = self._kind, {}
        hidden = kind.uncompared(self.inventory, self.declared, view)
        for name in kind.secrets.intersection(self.declared).union(hidden):
            shape = kind.shape.fields[name]
            blank = dict.fromkeys(shape.fields) if shape.fields else _EMPTY.get(shape.type)
            if self._prior[name] is not None:
                known = to_json(self._prior[name], shape)
                previous[name] = blank | known if blank and shape.fields else known
            elif name in hidden and is_imported:
                self.unverified.append(name)
            elif name in hidden:
                previous[name] = blank
        for path in kind.secret_paths:
            set_at(previous, path, value_at(self._prior, path))
        found = kind.compare(self.inventory, self.declared, view, previous)
        self.differences = [change for change in found if self._is_shown(change.path, view)]
        for name in set(self._removed).intersection(kind.shape.fields) - kind.secrets:
            self._reset(name, kind.shape.fields[name], view)

    def _is_shown(self, path: FieldPath, view: Fields) -> bool:
        """Return whether the plan shows a change at a path. An ignored one has its prior value."""
        if path == POWER and RESTART_LABEL in view["labels"]:
            return True  # As a warning: it finishes the change of an earlier apply.
        if any(overlap(unknown, path) for unknown in unknown_paths(self._config)):
            return True
        # Disks are compared by name, so the prior state may have another one at this index.
        names = [(*path[: at + 1], "name") for at, part in enumerate(path) if isinstance(part, int)]
        return any(value_at(self._config, at) != value_at(self._prior, at) for at in (path, *names))

    def _reset(self, name: str, shape: Shape, view: Fields) -> None:
        """Give a removed argument its default again, if that is possible in place."""
        default = shape.default
        if default is None and shape.type in ("array", "map", "boolean"):
            default = _EMPTY[shape.type]
        is_shown = self._prior[name] != from_json(default, shape)
        if (default is None and not shape.nullable) or not is_shown:
            return
        compared = self._kind.compare(self.inventory, self.declared | {name: default}, view)
        found = [change for change in compared if change.path == (name,)]
        # An empty text may stand for the server's choice, as the image of a VM group does.
        if found and found[0].effect is Effect.IN_PLACE and not (default == "" and found[0].reason):
            self.fields[name] = default
            self.differences += found

    def _is_in_other_tenant(self, cluster: Cluster, private: Private) -> bool:
        tenant = self._config.get("tenant")
        if tenant in (None, self._prior.get("tenant")):
            return False
        try:
            return is_unknown(tenant) or cluster.inventory(tenant).me["tenant"] != private.tenant
        except ApiError as error:
            if error.problem.code == "not_found":  # The same apply may create it.
                return True
            raise

    def check(self, diagnostics: Diagnostics) -> None:
        """Refuse the effects that the configuration does not allow."""
        unknowns = list(unknown_paths(self._config))
        name = f"{self._kind.name} {self._prior['name']}"
        is_replaced = any(change.effect is Effect.REPLACE for change in self.differences)
        losses = (Effect.SHRINK, Effect.REPLACE) if self._kind.holds_data else (Effect.SHRINK,)
        for change in self.differences:
            cause = f"{self._resource.label(change.path)}: {change.reason or 'changes'}."
            if any(overlap(unknown, change.path) for unknown in unknowns):
                cause += " Its value is not known before the apply, so it counts as changed."
            if change.effect is Effect.REPLACE and self._prior.get("protected"):
                detail = f"{cause} A protected object is never replaced. {_UNPROTECT}"
                diagnostics.error(f"The {name} is protected", detail, change.path)
            elif change.effect in losses and self._config["allow_replace"] is not True:
                verb = "replace" if change.effect is Effect.REPLACE else "shrink"
                detail = f"{cause} Undo the change, or accept the loss with allow_replace = true."
                diagnostics.error(
                    f"This would {verb} the {name} and lose data", detail, change.path
                )
            elif is_replaced:
                continue
            elif change.effect is Effect.STOP and self._config["allow_stop"] is not True:
                detail = f"{cause} Stop it yourself, or set allow_stop = true."
                diagnostics.error(f"This would shut down the {name}", detail, change.path)
            elif change.reason:
                diagnostics.warn(f"Side effect on the {name}", cause, change.path)
        view = self.view if is_replaced else None
        if view and (loss := self._kind.replacement_obstacle(self.inventory, view)):
            diagnostics.error(f"The {name} is shared with certain tenants", f"{loss.capitalize()}.")
        for field in [] if is_replaced else self.unverified:
            detail = f"The API does not return {field}, so it is only recorded in the state."
            diagnostics.warn("Value of an imported object not verified", detail, (field,))

    def approval(self) -> Approval | None:
        """Return what the apply may do; None while a stand-in takes the place of a value."""
        if any(unknown_paths(self._config)):
            return None
        return Approval(
            declared=self.declared,
            fields=self.fields,
            differences=self.differences,
            is_waiting=self.is_waiting,
        )

    def plan(self) -> tuple[Fields, list[FieldPath]]:
        """Return the planned state, and the paths that require a replacement."""
        prior, planned = self._prior, dict(self._prior)
        for name, shape in self._resource.shape.fields.items():
            if name in OPTIONS:
                planned[name] = self._config[name]
            elif name in self._resource.read_only:
                planned[name] = self._read_only(name, prior[name])
            elif name in self.fields and name not in self.declared:
                planned[name] = from_json(self.fields[name], shape)
            else:
                planned[name] = self._argument(self._config[name], prior[name], shape, (name,))
        # Terraform applies a resource only if one of its attributes changes.
        if prior[PENDING] or ((self.differences or self._removed) and planned == prior):
            planned[PENDING] = UNKNOWN
        replacing = [change.path for change in self.differences if change.effect is Effect.REPLACE]
        if replacing and all(value_at(planned, at) == value_at(prior, at) for at in replacing):
            return planned | {"id": UNKNOWN}, [("id",)]
        return planned, replacing

    def _argument(self, configured: Any, prior: Any, shape: Shape, path: FieldPath) -> Any:
        """Return the prior value where it is equivalent to the configured one."""
        is_changed = any(overlap(change.path, path) for change in self.differences)
        if configured is None:
            return prior
        if prior is not None and not is_changed and not list(unknown_paths(configured)):
            return prior
        if shape.type != "object" or is_unknown(configured):
            return configured
        if prior is None and is_changed:
            return _with_unknown_defaults(configured, shape)
        return {
            name: self._argument(configured[name], value_at(prior, (name,)), inner, (*path, name))
            for name, inner in shape.fields.items()
        }

    def _read_only(self, name: str, prior: Any) -> Any:
        """Keep a value known, since an unknown id or address would replace what refers to it.

        Only what is named after a changed field follows it, as ``vm_address`` follows ``vm`` and
        ``status.nics`` follows ``spec.nics``.
        """
        changed = {str(change.path[-1]) for change in self.differences}
        if name != "id" and (self._prior[PENDING] or name.rpartition("_")[0] in changed):
            return UNKNOWN
        if isinstance(prior, dict):
            return {key: UNKNOWN if key in changed else value for key, value in prior.items()}
        return prior
