"""Compares declarations with the cluster, and orders the steps by their references."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from graphlib import CycleError, TopologicalSorter
from http import HTTPStatus

from msgspec import Struct

from controlplane.cli.apply.declarations import (
    Declaration,
    FileError,
    InvalidFiles,
    dotted,
    duplicate_errors,
)
from controlplane.cli.apply.export import exported
from sdk.errors import ApiError
from sdk.objects import Difference, Effect, Fields, Inventory, open_operations
from sdk.objects.dry_runs import (
    CONFLICTS,
    Objection,
    may_go_away,
    try_change,
    try_creation,
    use_of,
)
from sdk.objects.references import references
from sdk.objects.shapes import FieldPath
from sdk.objects.validation import nearest
from sdk.objects.vms import POWER, port_shortage
from sdk.transport import Transport

# Operations that an interrupted run may have left open.
_CREATIONS = frozenset({"vm.create", "image.import"})
# A tenant, a kind and a name; the tenant is empty for an object of the whole cluster.
_Key = tuple[str, str, str]


class Action(enum.StrEnum):
    CREATE = "create"
    UPDATE = "update"
    REPLACE = "replace"
    NONE = "none"


class Consent(Struct, frozen=True):
    """The name patterns of ``--stop`` and ``--replace``, and whether secrets can be saved."""

    stop: Sequence[str] = ()
    replace: Sequence[str] = ()
    saves_secrets: bool = False


class Step(Struct, kw_only=True, eq=False):
    """What happens to one object. ``operation`` is its creation, if that is still in progress.

    ``refusals`` keep the whole plan from being applied.
    """

    declaration: Declaration
    inventory: Inventory
    action: Action = Action.NONE
    view: Fields | None = None
    differences: list[Difference] = []
    operation: str = ""
    needs: list[Step] = []
    refusals: list[str] = []
    warnings: list[str] = []

    def has(self, effect: Effect) -> bool:
        return any(difference.effect is effect for difference in self.differences)


def is_named(declaration: Declaration, pattern: str) -> bool:
    """Return whether ``NAME``, ``KIND/NAME`` or ``TENANT/NAME``, with wildcards, matches."""
    prefixes = ("", f"{declaration.kind.name}/", f"{declaration.tenant}/")
    return any(fnmatchcase(prefix + declaration.name, pattern) for prefix in prefixes)


class Planner:
    """Makes one plan. It only reads, and sends dry runs."""

    def __init__(self, transport: Transport, consent: Consent) -> None:
        self._transport = transport
        self._consent = consent
        self._home = Inventory(transport)
        self._own_tenant: str = self._home.me["tenant_name"] or ""
        self.inventories = {self._own_tenant: self._home}
        self._steps: dict[_Key, Step] = {}
        self._errors: list[FileError] = []

    def plan(self, declarations: list[Declaration], *, is_final: bool) -> list[list[Step]]:
        """Return the steps in stages; each needs only earlier stages. Raises InvalidFiles.

        Unless the plan ``is_final``, an unset variable is only a warning.
        """
        self._errors += duplicate_errors(declarations, lambda item: self._key(item)[0])
        for item in declarations:
            tenant = item.tenant or self._own_tenant
            if tenant not in self.inventories:
                self.inventories[tenant] = Inventory(self._transport, tenant)
            self._steps[self._key(item)] = Step(
                declaration=item, inventory=self.inventories[tenant]
            )
        for step in self._steps.values():
            step.needs = list(self._needs(step))
        stages = self._stages()
        for step in (step for stage in stages for step in stage):
            self._decide(step, is_final=is_final)
        if self._errors:
            raise InvalidFiles(self._errors)
        self._find_open_creations()
        self._count_attachments()
        return stages

    def _key(self, item: Declaration) -> _Key:
        tenant = (item.tenant or self._own_tenant) if item.kind.has_tenant else ""
        return tenant, item.kind.name, item.name

    def _declared(self, step: Step, kind: str, name: str) -> Step | None:
        """Return the step of a referenced object. The tenant ``default`` shares its own."""
        tenants = (self._key(step.declaration)[0] or self._own_tenant, "", "default")
        found = (self._steps.get((tenant, kind, name)) for tenant in tenants)
        return next((other for other in found if other and other is not step), None)

    def _needs(self, step: Step) -> Iterator[Step]:
        item = step.declaration
        named = [(kind, name) for _, kind, name in references(item.fields)]
        named.append(("tenant", self._key(item)[0]))
        yield from filter(None, (self._declared(step, kind, name) for kind, name in named))
        if item.kind.needs:
            yield from (other for key, other in self._steps.items() if key[1] in item.kind.needs)

    def _stages(self) -> list[list[Step]]:
        sorter = TopologicalSorter({step: step.needs for step in self._steps.values()})
        try:
            sorter.prepare()
        except CycleError as error:
            cycle = [step.declaration for step in error.args[1]]
            message = f"refers to itself: {' -> '.join(item.title for item in reversed(cycle))}"
            raise InvalidFiles([*self._errors, cycle[0].error((), message)]) from error
        position = {step: index for index, step in enumerate(self._steps.values())}
        stages = []
        while ready := sorter.get_ready():
            stages.append(sorted(ready, key=position.__getitem__))
            sorter.done(*ready)
        return stages

    def _decide(self, step: Step, *, is_final: bool) -> None:
        item, inventory = step.declaration, step.inventory
        tenant = self._declared(step, "tenant", self._key(item)[0])
        is_in_new_tenant = tenant is not None and tenant.action is Action.CREATE
        if not is_in_new_tenant:
            if (item.tenant and not self._has_tenant(step)) or not self._can_list(step):
                return
            step.view = item.kind.find(inventory, item.fields)
        if step.view is None:
            step.action = Action.CREATE
        elif obstacle := item.kind.obstacle(step.view):
            step.refusals.append(obstacle)
        else:
            step.differences = item.kind.compare(inventory, item.fields, step.view)
            if not step.differences:
                return
            step.action = Action.REPLACE if step.has(Effect.REPLACE) else Action.UPDATE
            step.refusals += self._refusals(step)
        if step.action in (Action.CREATE, Action.REPLACE) and not step.refusals:
            self._prepare_creation(step, is_final=is_final)
        if is_in_new_tenant:
            self._dry_run_elsewhere(step)
        elif step.action is not Action.NONE:
            self._check_references(step, is_tested=self._dry_run(step))

    def _has_tenant(self, step: Step) -> bool:
        try:
            return bool(step.inventory.me)
        except ApiError as error:
            if error.problem.status >= HTTPStatus.TOO_MANY_REQUESTS:
                raise
            self._errors.append(
                step.declaration.error(("tenant",), f"is unusable: {error.message}")
            )
            return False

    def _can_list(self, step: Step) -> bool:
        item = step.declaration
        try:
            step.inventory.all(item.kind.name)
        except ApiError as error:
            if error.problem.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                raise
            is_unknown = error.problem.status == HTTPStatus.NOT_FOUND
            cause = "the cluster's release lacks this kind: upgrade it" if is_unknown else ""
            self._errors.append(item.error((), cause or error.problem.detail))
            return False
        return True

    def _refusals(self, step: Step) -> Iterator[str]:
        item, consent = step.declaration, self._consent
        may_replace = any(is_named(item, pattern) for pattern in consent.replace)
        if step.has(Effect.REPLACE):
            fixed = [dotted(d.path) for d in step.differences if d.effect is Effect.REPLACE]
            if item.kind.holds_data:
                yield f"it holds data and is never replaced: revert {', '.join(fixed)} in the file"
            elif item.kind.name == "network" and step.view and step.view["vms"]:
                yield "VMs use it, so it cannot be replaced: declare another one, and move them"
            elif step.view and (loss := item.kind.replacement_obstacle(step.inventory, step.view)):
                yield loss
            elif step.view and (use := use_of(step.inventory, item.kind, step.view)):
                yield f"it cannot be replaced: {use}"
            elif not may_replace:
                yield f"add --replace {item.name} to delete it and create it again"
            return
        if step.has(Effect.SHRINK) and not may_replace:
            yield f"add --replace {item.name} to allow the deletion"
        stopping = {change.path for change in step.differences if change.effect is Effect.STOP}
        if stopping - {POWER} and step.view and step.view["adoption"]:
            yield "it was adopted and keeps its domain's definition: revert the change in the file"
        elif stopping and not any(is_named(item, pattern) for pattern in consent.stop):
            yield f"add --stop {item.name} to shut it down for this change"

    def _prepare_creation(self, step: Step, *, is_final: bool) -> None:
        item = step.declaration
        for inventory in self.inventories.values():
            inventory.expected[item.kind.name, item.name] = item.fields
        old = (
            exported(item.kind, item.kind.describe(step.inventory, step.view)) if step.view else {}
        )
        if lost := [name for name in old if name not in item.fields]:
            step.warnings.append(f"resets what the file does not declare: {', '.join(lost)}")
        for path, variable in item.unset.items():
            message = f"needs the environment variable {variable}, which is not set"
            if is_final:
                self._errors.append(item.error(path, message))
            step.warnings.append(f"{dotted(path)} {message}")
        if obstacle := item.kind.creation_obstacle(item.fields):
            self._errors.append(item.error((), obstacle))
        unset = {path[0] for path in item.unset}
        generated = [name for name in item.kind.generated_secrets(item.fields) if name not in unset]
        if generated and not self._consent.saves_secrets:
            step.refusals.append(
                f"add --save-secrets FILE: its {generated[0]} is returned only once"
            )

    def _dry_run(self, step: Step) -> bool:
        """Have the API test a step, and return whether it could."""
        item, inventory, view = step.declaration, step.inventory, step.view
        if view is not None and step.action is Action.UPDATE:
            verdict = try_change(inventory, item.kind, item.fields, view, step.differences)
        elif _lacks_secret(item) or (view is not None and item.kind.holds_data):
            return False
        else:
            verdict = try_creation(inventory, item.kind, item.fields, view["id"] if view else "")
        if verdict.untested:
            step.warnings.append(f"not tested by a dry run: {verdict.untested}")
        # The security group or the pool that blocks a VM now may be part of this plan.
        if verdict.blocked and not _awaits_others(step):
            step.warnings.append(f"no node can run it now: {verdict.blocked}")
        step.warnings += map(item.masked, verdict.warnings)
        self._errors += [
            item.error(objection.path, objection.message)
            for objection in verdict.objections
            if not self._is_expected(step, objection)
        ]
        return not verdict.untested

    def _dry_run_elsewhere(self, step: Step) -> None:
        """Find the errors of a new tenant's object that it would have in any tenant."""
        item = step.declaration
        if _lacks_secret(item):
            return
        named = [path for path, _, _ in references(item.fields)]
        self._errors += [
            item.error(objection.path, objection.message)
            for objection in try_creation(self._home, item.kind, item.fields).objections
            if objection.path
            and objection.path[0] in item.fields
            and objection.code not in CONFLICTS
            and not may_go_away(objection, item.kind, item.fields, named, awaits_others=True)
        ]

    def _is_expected(self, step: Step, objection: Objection) -> bool:
        """Return whether an earlier step of this plan may remove the cause of an error."""
        item, kind = step.declaration, step.declaration.kind
        if objection.code in CONFLICTS and step.action is not Action.UPDATE:
            found = kind.find(Inventory(self._transport, step.inventory.tenant), item.fields)
            if found and found["id"] != (step.view or {}).get("id"):
                return True  # Another run has just created or replaced it.
        if kind.name == "security-group" and objection.code == "not_found":
            # Rules can name groups that the same stage creates.
            groups = (key[2] for key in self._steps if key[1] == "security-group")
            return any(not step.inventory.named("security-group", name) for name in groups)
        peers = (other for key, other in self._steps.items() if key[1] == kind.name)
        changed = (o for o in peers if o is not step and o.view and o.action is not Action.NONE)
        # Such as a floating IP that an earlier step takes from the VM that gets this one.
        if kind.name != "vm" and objection.code in CONFLICTS and any(changed):
            step.warnings.append(f"may be refused: {item.masked(objection.message)}")
            return True
        pending = [
            path
            for path, other_kind, name in references(item.fields)
            if (other := self._declared(step, other_kind, name))
            and (_is_pending(other) or _awaits_others(other))
        ]
        return may_go_away(
            objection, kind, item.fields, pending, awaits_others=_awaits_others(step)
        )

    def _check_references(self, step: Step, *, is_tested: bool) -> None:
        """Find misspelled names in the fields that no dry run has had."""
        item, inventory = step.declaration, step.inventory
        for path, kind, name in references(item.fields):
            if is_tested and _is_in_dry_run(step, path):
                continue
            # A VM's spec can name networks and pools that only nodes define.
            if path[0] == "spec" and kind in ("network", "pool", "security-group"):
                continue
            if self._declared(step, kind, name) or inventory.named(kind, name):
                continue
            if inventory.is_listed(kind) and name != "default":
                known = {view["name"] for view in inventory.all(kind)}
                known |= {key[2] for key in self._steps if key[1] == kind}
                hint = nearest(name, known) if known else f"declare the {kind}"
                self._errors.append(item.error(path, f"names no {kind}: {name}; {hint}"))

    def _count_attachments(self) -> None:
        counts: Counter[tuple[str, str]] = Counter()
        for (tenant, kind, _), step in self._steps.items():
            name = step.declaration.fields.get("vm") if kind == "volume" else None
            if not name or (step.view and all(d.path != ("vm",) for d in step.differences)):
                continue
            counts[tenant, name] += 1
            declared = self._steps.get((tenant, "vm", name))
            if declared is not None:
                vm = declared.view or declared.declaration.fields
            else:
                vm = next(iter(step.inventory.named("vm", name)), {})
            if shortage := port_shortage(vm, counts[tenant, name]):
                step.warnings.append(shortage)

    def _find_open_creations(self) -> None:
        existing = {step.view["id"]: step for step in self._steps.values() if step.view}
        for inventory in {step.inventory for step in existing.values()}:
            with suppress(ApiError):  # A key may lack the permission; creations then fail later.
                for operation in open_operations(inventory):
                    if operation["kind"] in _CREATIONS and operation["target"] in existing:
                        existing[operation["target"]].operation = operation["id"]


def _is_in_dry_run(step: Step, path: FieldPath) -> bool:
    api = step.declaration.kind.api
    shape = api.patch if step.action is Action.UPDATE else api.request
    return shape is not None and shape.at(*path) is not None


def _is_pending(step: Step) -> bool:
    is_importing = step.view is not None and step.view.get("state", "ready") != "ready"
    return step.action is not Action.NONE or is_importing


def _awaits_others(step: Step) -> bool:
    return any(_is_pending(other) or _awaits_others(other) for other in step.needs)


def _lacks_secret(item: Declaration) -> bool:
    """Return whether an unset variable leaves out a field that the API may require."""
    return any(path[0] != "cloud_init" for path in item.unset)
