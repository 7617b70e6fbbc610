"""Has the API test what a plan would do, so that nothing is destroyed for a refused replacement.

An objection is an error unless the same run may remove its cause. Terraform plans deletions in no
order, so a conflict with another object stops only a replacement.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import deepcopy
from typing import Any

from controlplane.cli.terraform.cluster import Cluster, Private, Successor
from controlplane.cli.terraform.diagnostics import Diagnostics
from controlplane.cli.terraform.plan_log import PlanLog
from controlplane.cli.terraform.planning import Change
from controlplane.cli.terraform.schema import ResourceType
from controlplane.cli.terraform.values import is_unknown, overlap, to_json, unknown_paths
from sdk.errors import ApiError
from sdk.objects import Fields, Inventory
from sdk.objects.changes import snapshots_with
from sdk.objects.dry_runs import (
    CONFLICTS,
    RULE_VIOLATED,
    Objection,
    may_go_away,
    try_change,
    try_creation,
    use_of,
)
from sdk.objects.references import references
from sdk.objects.shapes import FieldPath, value_at
from sdk.objects.vms import port_shortage

# The entries of the plan's log.
ATTACHES, CHANGES, DESTROYS, STILL_USED = "attaches", "changes", "destroys", "still-used"
# With the id of a VM: it is replaced; a volume in its snapshots is destroyed.
REPLACES, LOSES_VOLUME = "replaces", "loses-volume"
# An entry of the apply, with a kind and a name.
CREATED = "created"
_TARGET_HINT = "To have all of it tested, first apply what it depends on, with -target."
_NOTHING_DESTROYED = "Nothing has been destroyed."


class Preflight:
    """Checks the plan of one resource. Methods raise ClientError."""

    def __init__(
        self, cluster: Cluster, resource: ResourceType, log: PlanLog, diagnostics: Diagnostics
    ) -> None:
        self._cluster = cluster
        self._resource = resource
        self._kind = resource.kind
        self._log = log
        self._diagnostics = diagnostics

    def check_creation(self, config: Fields) -> None:
        kind, summary = self._kind, f"Cannot create the {self._kind.name}"
        fields = self._known_fields(config, {})
        self._note_change(fields)
        if (inventory := self._inventory(config, is_required=False)) is None:
            return
        verdict = try_creation(inventory, kind, fields)
        if any(found.code == "name_taken" for found in verdict.objections):
            detail = "This works only if the run destroys that object first, or continues with it."
            self._diagnostics.warn(f"The name is taken by another {kind.name}", detail, ("name",))
            verdict = try_creation(inventory, kind, fields, fields.get(kind.identity, ""))
        found = [*verdict.objections, *self._missing_references(inventory, fields)]
        for objection in self._final(found, fields, self._guesses(config)):
            if not self._may_be_removed(objection):
                self._refuse(summary, objection)
            elif objection.code != "name_taken":
                self._warn(objection)
        self._pass_on(verdict.warnings)
        self._count_attachment(inventory, fields)

    def check_replacement(self, config: Fields, old: Private, view: Fields) -> Successor | None:
        """Return what the apply has to test again before it destroys the old object."""
        kind, name = self._kind, f"{self._kind.name} {view['name']}"
        present = kind.describe(self._cluster.inventory_of(old), view) | (old.declared or {})
        fields, guesses = self._known_fields(config, present), self._guesses(config)
        self._note_change(fields)
        self._check_use(config, old, view)
        if kind.name == "vm":
            self._keep_snapshots(REPLACES, view["id"], view["name"])
            self._warn_of_attachments(self._cluster.inventory_of(old), view)
        if (inventory := self._inventory(config, is_required=True)) is None:
            self._warn_untested(name, "Its tenant does not exist yet.")
            return None
        verdict = try_creation(inventory, kind, fields, view["id"])
        found = [*verdict.objections, *self._missing_references(inventory, fields)]
        final = list(self._final(found, fields, guesses))
        if found and not final:
            # Admission rules and quotas come last: let the present objects stand in for new ones.
            guesses += [path for path in self._pending(fields) if value_at(present, path)]
            fields = _with_values(fields, present, guesses)
            verdict = try_creation(inventory, kind, fields, view["id"])
        if guesses and not final and all(value_at(fields, path) for path in guesses):
            final = [found for found in verdict.objections if found.code == RULE_VIOLATED]
        guessed = ", ".join(map(self._resource.label, guesses))
        hint = f" It was tested without the new {guessed}. {_TARGET_HINT}" if guesses else ""
        for objection in final:
            self._refuse(f"Cannot replace the {name}", objection, hint)
        if not final and (guesses or found):
            self._warn_untested(name, hint or f"{found[0].message.capitalize()}. {_TARGET_HINT}")
        elif verdict.untested:
            self._warn_untested(name, f"{verdict.untested.capitalize()}.")
        self._pass_on(verdict.warnings)
        if not kind.holds_data:
            return None
        open_paths = [*guesses, *self._pending(fields)]
        return Successor(config.get("tenant"), fields, open_paths, tuple(verdict.objections))

    def check_successor(self, successor: Successor, object_id: str) -> None:
        """Test a replacement again, just before its first half: a saved plan may be old."""
        inventory, kind = self._cluster.inventory(successor.tenant), self._kind
        # With create_before_destroy, the replacement itself has the name and the addresses.
        if (kind.identity,) in successor.open_paths:
            may_exist = self._log.count_own(CREATED, kind.name) > 0
        else:
            may_exist = self._log.has(CREATED, kind.name, successor.fields.get(kind.identity, ""))
        for found in try_creation(inventory, self._kind, successor.fields, object_id).objections:
            is_open = found.path and any(overlap(found.path, at) for at in successor.open_paths)
            is_itself = may_exist and found.code in CONFLICTS
            if not (is_open or is_itself or found in successor.accepted):
                hint = f" The cluster has changed since the plan. {_NOTHING_DESTROYED}"
                self._refuse(f"Cannot replace the {self._kind.name}", found, hint)

    def check_update(self, change: Change, config: Fields) -> None:
        kind, fields, view = self._kind, change.fields, change.view
        named = [(other, name) for _, other, name in references(fields)]
        if change.differences or any(self._log.has_own(CHANGES, *pair) for pair in named):
            self._note_change(fields)
        for other, name in named if kind.name == "vm" else ():
            if self._log.has_own(STILL_USED, other, name):
                detail = f"The vm {fields['name']} goes on using it. Give the new one another name."
                self._diagnostics.error(f"Cannot replace the {other} {name}", detail)
        unknowns = list(unknown_paths(config))
        known = [c for c in change.differences if not any(overlap(c.path, at) for at in unknowns)]
        if view is None or not known:
            return
        if any(difference.path == ("vm",) for difference in known):
            self._count_attachment(change.inventory, fields)
        verdict = try_change(change.inventory, kind, fields, view, known)
        for objection in self._final(verdict.objections, fields, self._guesses(config)):
            if not self._may_be_removed(objection):
                self._refuse(f"Cannot change the {kind.name} {view['name']}", objection)
            elif objection.code != "state_conflict":  # The apply waits for a VM that is busy.
                self._warn(objection)

    def check_deletion(self, old: Private, object_id: str) -> None:
        self._log.add(DESTROYS, object_id)
        self._check_snapshots(old)

    def _check_use(self, config: Fields, old: Private, view: Fields) -> None:
        """Refuse to replace what is in use; whether its users go too is planned only later."""
        name = f"{self._kind.name} {view['name']}"
        self._check_snapshots(old)
        if not (use := use_of(self._cluster.inventory_of(old), self._kind, view)):
            return
        condition = "its users are destroyed in this run, or move first by create_before_destroy"
        if config["allow_replace"] is not True:
            detail = f"{use}. Undo the change. If {condition}, set allow_replace = true."
            self._diagnostics.error(f"Cannot replace the {name}, which is in use", detail)
            return
        self._diagnostics.warn(f"The {name} is in use", f"{use}. This works only if {condition}.")
        if config.get("name") == view["name"]:
            self._log.add(STILL_USED, self._kind.name, view["name"])

    def _count_attachment(self, inventory: Inventory, fields: Fields) -> None:
        name = fields.get("vm") if self._kind.name == "volume" else None
        for vm in inventory.named("vm", name) if name else ():
            self._log.add(ATTACHES, vm["id"], fields.get("name", ""))
            if shortage := port_shortage(vm, self._log.count_own(ATTACHES, vm["id"])):
                self._diagnostics.warn("The volume may not be attached", f"{shortage}.", ("vm",))

    def _warn_of_attachments(self, inventory: Inventory, vm: Fields) -> None:
        names = [
            f"{kind} {view['name']}"
            for kind in ("volume", "floating-ip", "standby")
            for view in inventory.readable(kind)
            if view["vm"] == vm["id"]
        ]
        if names:
            detail = (
                f"These lose their VM: {', '.join(names)}. This apply gives the new VM those that "
                "refer to its id. One that has only its name follows in the next apply."
            )
            self._diagnostics.warn(f"The replacement detaches the vm {vm['name']}", detail)

    def _check_snapshots(self, old: Private) -> None:
        if self._kind.name != "volume" or old.view is None:
            return
        if names := snapshots_with(self._cluster.inventory_of(old), old.view):
            detail = (
                f"Snapshots of the vm {old.view['vm_name']} contain it: {', '.join(names)}. They "
                "are deleted if this plan removes that VM too; otherwise delete them first."
            )
            self._diagnostics.warn(f"The volume {old.view['name']} is in snapshots", detail)
            self._keep_snapshots(LOSES_VOLUME, old.view["vm"], old.view["vm_name"])

    def _keep_snapshots(self, entry: str, vm_id: str, name: str) -> None:
        """Refuse the VM's replacement or its volume's deletion, whichever is planned second."""
        self._log.add(entry, vm_id)
        if self._log.has_own(REPLACES, vm_id) and self._log.has_own(LOSES_VOLUME, vm_id):
            self._diagnostics.error(
                f"Cannot replace the vm {name} and destroy its volume in one run",
                "The snapshots that contain the volume would be lost even if the replacement is "
                "then refused. Delete them first, or keep the volume until the VM is replaced.",
            )

    def _inventory(self, config: Fields, *, is_required: bool) -> Inventory | None:
        """Return the inventory of a new object; None if this run may create its tenant."""
        tenant = config.get("tenant")
        if is_unknown(tenant):
            return None
        inventory = self._cluster.inventory(tenant)
        try:
            return inventory if inventory.me else None
        except ApiError as error:
            is_new = self._log.has(CHANGES, "tenant", tenant) if tenant else not is_required
            if error.problem.code == "not_found" and is_new:
                return None
            raise

    def _known_fields(self, config: Fields, present: Fields) -> Fields:
        """Return the configured fields, with the present value or none for an unknown one."""

        def known(value: Any, path: FieldPath) -> Any:
            if is_unknown(value):
                return value_at(present, path)
            if isinstance(value, dict):
                items = ((key, known(item, (*path, key))) for key, item in value.items())
                return {key: item for key, item in items if item is not None}
            if isinstance(value, list):
                elements = (known(item, (*path, at)) for at, item in enumerate(value))
                return [item for item in elements if item is not None]
            return value

        fields: Fields = to_json(known(config, ()), self._kind.shape)
        return fields

    def _guesses(self, config: Fields) -> list[FieldPath]:
        """Return the unknown values on which the API's other checks may depend."""
        checked = self._kind.api.request.fields.keys() - {"cloud_init", "description"}
        return [path for path in unknown_paths(config) if path[0] in checked]

    def _note_change(self, fields: Fields) -> None:
        self._log.add(CHANGES, self._kind.name)
        if name := fields.get(self._kind.identity):
            self._log.add(CHANGES, self._kind.name, name)

    def _pending(self, fields: Fields) -> list[FieldPath]:
        return [at for at, kind, name in references(fields) if self._log.has(CHANGES, kind, name)]

    def _missing_references(self, inventory: Inventory, fields: Fields) -> Iterator[Objection]:
        """Yield what is wrong with the fields that only a later request sets."""
        for path, kind, name in references(fields):
            is_later = path[0] not in self._kind.api.request.fields
            if is_later and not inventory.named(kind, name) and inventory.is_listed(kind):
                yield Objection(path, "not_found", f"there is no {kind} {name!r}")

    def _final(
        self, objections: Sequence[Objection], fields: Fields, guesses: list[FieldPath]
    ) -> Iterator[Objection]:
        """Yield the objections that neither this run nor an unknown value can remove."""
        kind, pending = self._kind, self._pending(fields) if objections else []
        for found in objections:
            others = ("tenant",) if found.code == "quota_exceeded" else kind.needs
            awaits = any(self._log.has(CHANGES, other) for other in others)
            is_guessed = any(overlap(found.path, path) for path in guesses)
            if guesses and (is_guessed or found.code not in ("not_found", "bad_format")):
                continue
            # Two groups may name each other, so neither can depend on the other.
            if kind.name == "security-group" and found.code == "not_found":
                continue
            if not may_go_away(found, kind, fields, pending, awaits_others=awaits):
                yield found

    def _may_be_removed(self, objection: Objection) -> bool:
        """Return whether the cause is another object, which the run may change first."""
        if objection.code == RULE_VIOLATED:
            return self._log.has(CHANGES, "admission-rule")
        return objection.code in CONFLICTS

    def _refuse(self, summary: str, objection: Objection, hint: str = "") -> None:
        note = self._cluster.release_note if objection.code == "unknown_field" else ""
        self._diagnostics.error(summary, f"{self._text(objection)}{hint} {note}", objection.path)

    def _warn(self, objection: Objection) -> None:
        detail = f"{self._text(objection)} This works only if the run removes the cause first."
        self._diagnostics.warn(f"The {self._kind.name} may be refused", detail, objection.path)

    def _warn_untested(self, name: str, detail: str) -> None:
        if self._kind.holds_data:
            summary = f"The {name} is destroyed before its replacement is fully tested"
            self._diagnostics.warn(summary, detail)

    def _pass_on(self, warnings: Sequence[str]) -> None:
        for warning in warnings:
            self._diagnostics.warn(f"Warning about the new {self._kind.name}", warning)

    def _text(self, objection: Objection) -> str:
        label = f"{self._resource.label(objection.path)}: " if objection.path else ""
        return f"{label}{objection.message} ({objection.code})."


def _with_values(fields: Fields, present: Fields, paths: Sequence[FieldPath]) -> Fields:
    changed = deepcopy(fields)
    for path in paths:
        if value_at(changed, path) is not None and (value := value_at(present, path)):
            value_at(changed, path[:-1])[path[-1]] = value
    return changed
