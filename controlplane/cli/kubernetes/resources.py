"""Makes NovaCron's objects match custom resources.

The status names a resource's object by its id. Until it does, only a repetition of the creation
with the same idempotency key proves that an object of that name is the resource's own.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from http import HTTPStatus

from controlplane.cli.kubernetes.declarations import (
    hidden_digest,
    name_of,
    plain_fields,
    whole_fields,
    with_other_variables,
)
from controlplane.cli.kubernetes.kube_api import KubeError
from controlplane.cli.kubernetes.names import RESOURCE_KINDS, Settings
from controlplane.cli.kubernetes.task import Mode, Refused, Task
from controlplane.cli.kubernetes.tenant import Sighting, Tenant, is_verdict
from sdk import objects
from sdk.errors import ApiError, OperationFailed
from sdk.objects import KINDS, Difference, Effect, Fields
from sdk.objects.dry_runs import try_change
from sdk.objects.shapes import pointer_of
from sdk.objects.vms import POWER, RESTART_LABEL

READY = "Ready"
# A worker waits so long. What takes longer continues, and a later pass takes it up again.
WAIT_LIMIT_S = 10.0
# For the one VM that is being restarted, whose guest has five minutes to shut down.
RESTART_LIMIT_S = 900.0
_CONSENTS = {
    Effect.STOP: "allowStop",
    Effect.SHRINK: "allowShrink",
    Effect.REPLACE: "allowReplace",
}
# A change of these fields of a VM group replaces its members, one after the other.
_ROLLING = ("template", "image", "cloud_init")
# The key has created an object that has been deleted since, or one with other fields.
_KEY_SPENT = ("idempotency_key_reused", "deleted_since", "not_found")
_NOT_PROVEN = ("name_taken", *_KEY_SPENT)


def consent_for(kind: objects.Kind, change: Difference) -> str | None:
    """Return the option that allows a change; empty if it needs none, None if none does."""
    if change.effect is Effect.REPLACE and kind.holds_data:
        return None
    if kind.name == "vm-group" and change.path[0] in _ROLLING:
        return _CONSENTS[Effect.STOP]
    # The SDK gives a reason for these if the cluster will delete something because of them.
    if kind.name == "vm" and change.path[0] in ("expiry", "labels") and change.reason:
        return _CONSENTS.get(change.effect, _CONSENTS[Effect.SHRINK])
    if kind.name == "volume" and change.path == ("vm",) and change.old:
        return "allowDetach"
    return _CONSENTS.get(change.effect, "")


def why_kept(spec: Fields, view: Fields) -> str:
    """Return why an object stays when its resource is deleted; empty if it goes too."""
    if spec.get("deletionPolicy") != "Delete":
        return "its deletionPolicy is not Delete"
    return "it is protected" if view.get("protected") or spec.get("protected") else ""


class Resources:
    """Serves one kind of custom resource."""

    def __init__(self, settings: Settings, kind: str) -> None:
        self.kind = kind
        self._settings = settings
        self._kind = KINDS[RESOURCE_KINDS[kind]]
        # By an object's id, the UID of the resource that has it.
        self._owners: dict[str, str] = {}
        self._owners_lock = threading.Lock()
        # VMs are stopped one at a time.
        self._stopping = threading.Lock()

    def prepare(self, items: list[Fields], tenant: Tenant) -> None:
        if items:
            tenant.all(self._kind.name)
        recorded = {
            item["metadata"]["uid"]: (item.get("status") or {}).get("id")
            for item in sorted(items, key=_age)
        }
        with self._owners_lock:
            # A worker may not have written its claim yet. Of two that are written, the older wins.
            owners = {key: uid for key, uid in self._owners.items() if uid in recorded}
            self._owners = owners | {key: uid for uid, key in reversed(recorded.items()) if key}

    def report(self, task: Task, reason: str, message: str) -> None:
        view = task.tenant.listed(self._kind.name, task.status.get("id", ""))
        task.set_condition(READY, False, reason, message, **self._observed(task, view))

    def _observed(self, task: Task, view: Fields | None) -> Fields:
        addresses = view["status"]["addresses"] if view and self._kind.name == "vm" else None
        return {
            "phase": view and _state_of(self._kind.name, view)[0],
            "addresses": addresses or None,
            "observedGeneration": task.metadata["generation"],
        }

    def reconcile(self, task: Task) -> None:
        if task.metadata["namespace"] not in self._settings.namespaces:
            return
        if "deletionTimestamp" in task.metadata:
            if task.has_finalizer():
                self._finalize(task)
            return
        if (view := self._recorded(task)) is None:
            view = self._obtain(task)
        elif self._owners.get(view["id"], task.metadata["uid"]) != task.metadata["uid"]:
            raise self._taken(view["name"])
        task.set_finalizer(present=True)
        if view is None:
            return
        try:
            converged = self._converge(task, view)
        except (Refused, KubeError):
            self._end_restart(task, view)
            raise
        if converged is not None:
            self._show(task, converged)

    def _recorded(self, task: Task) -> Fields | None:
        """Return the object that the status names; None if there is none any more."""
        if not (object_id := task.status.get("id")):
            return None
        if task.mode is Mode.COMPARE and (view := task.tenant.listed(self._kind.name, object_id)):
            return view
        task.leave_pass()
        seen = Sighting(object_id, task.status["tenant"], task.status["revision"])
        return task.tenant.fetch(self._kind.name, seen)

    def _obtain(self, task: Task) -> Fields | None:
        """Adopt or create the object; return None after the creation of a dry run."""
        task.leave_pass()
        kind, name, lost = self._kind, name_of(task), task.status.get("id")
        existing = kind.find(task.tenant.renewed(), plain_fields(task))
        if existing is not None and task.spec.get("adopt"):
            self._refuse_obstacle(existing)
            task.set_finalizer(present=True)
            self._record(task, existing["id"], digest=None)
            task.event("Adopted", f"{kind.name} {name} has been adopted")
            return existing
        if lost and kind.holds_data:
            raise Refused(
                "Lost",
                f"{kind.name} {name} ({lost}) was deleted, and is not created again: undelete it, "
                "restore it and set adopt: true, or delete this resource and apply it again",
            )
        if existing is not None and (lost or not task.has_finalizer()):
            raise self._exists(name)
        if lost:
            self._forget(task)
        fields = self._valid(whole_fields(task))
        task.set_finalizer(present=True)
        try:
            object_id = task.write(f"create {kind.name} {name}", self._creator(task, fields), "")
        except ApiError as error:
            if existing is not None and error.problem.code in _NOT_PROVEN:
                raise self._exists(name) from error
            if error.problem.code in _KEY_SPENT:
                self._forget(task)
            raise
        if not object_id:
            return None
        self._record(task, object_id, digest=hidden_digest(task))
        task.event("Created", f"{kind.name} {name} has been created")
        return self._recorded(task)

    def _creator(self, task: Task, fields: Fields) -> Callable[[], str]:
        """Return what creates the object, or finds the one that an earlier call has created."""
        number = task.status.get("replacements")
        key = task.metadata["uid"] + (f"/{number}" if number else "")
        return lambda: objects.create(task.tenant, self._kind, fields, key).id

    def _forget(self, task: Task) -> None:
        """Give up the id of a deleted object, and with it the idempotency key."""
        status = {"id": None, "replacements": task.status.get("replacements", 0) + 1}
        task.patch("forget its deleted object", {"status": status}, "/status")

    def _record(self, task: Task, object_id: str, digest: str | None) -> None:
        with self._owners_lock:
            if self._owners.setdefault(object_id, task.metadata["uid"]) != task.metadata["uid"]:
                raise self._taken(name_of(task))
        seen = task.tenant.sighting(self._kind.name, object_id)
        status = {"id": seen.id, "tenant": seen.tenant, "revision": seen.revision, "digest": digest}
        task.patch(f"record {object_id}", {"status": status}, "/status")

    def _valid(self, fields: Fields) -> Fields:
        faults = [f"{e.pointer}: {e.message}" for e in self._kind.validate(fields)]
        is_of_services = fields["name"] == self._settings.security_group
        if self._kind.name == "security-group" and is_of_services and "allow" in fields:
            faults.append("/allow: this group has the rules of Services, so use a second group")
        if faults:
            raise Refused("Invalid", "; ".join(faults))
        return fields

    def _refuse_obstacle(self, view: Fields) -> None:
        if obstacle := self._kind.obstacle(view):
            raise Refused("Unusable", f"{self._kind.name} {view['name']} {obstacle}")

    def _converge(self, task: Task, view: Fields) -> Fields | None:
        """Return the object once it has the declared fields; None if it is being replaced."""
        kind, tenant, digest = self._kind, task.tenant, task.status.get("digest")
        self._refuse_obstacle(view)
        fields, is_same = plain_fields(task), digest == hidden_digest(task)
        ready = task.condition(READY)
        if (ready.get("status"), ready.get("observedGeneration")) != (
            "True",
            task.metadata["generation"],
        ):
            self._valid(fields)
        if is_same and not kind.compare(tenant, fields, view):
            return view
        task.leave_pass()
        fields = self._valid(whole_fields(task))
        if is_same:
            fields.pop("cloud_init", None)  # A Secret's new content starts no rolling update.
        previous = with_other_variables(fields) if digest and not is_same else None
        changes = kind.compare(tenant, fields, view, previous)
        if refusals := [why for change in changes if (why := self._refusal(task, change))]:
            raise Refused("ChangeRefused", "; ".join(refusals))
        if any(change.effect is Effect.REPLACE for change in changes):
            self._delete_for_replacement(task, fields, view)
            return None
        if not changes:
            return view
        if objections := try_change(tenant, kind, fields, view, changes).objections:
            faults = (f"{pointer_of(found.path) or '/'}: {found.message}" for found in objections)
            raise Refused("ChangeRefused", "; ".join(faults))
        if any(change.effect is Effect.STOP for change in changes):
            return self._restart(task, fields, view, changes)
        return self._update(task, fields, view, changes, WAIT_LIMIT_S)

    def _refusal(self, task: Task, change: Difference) -> str:
        consent = consent_for(self._kind, change)
        if consent == "" or (consent and task.spec.get(consent)):
            return ""
        remedy = f"set {consent}: true" if consent else "what holds data is never replaced"
        return f"{change.pointer}: {change.reason or 'stops the guest'} ({remedy})"

    def _restart(
        self, task: Task, fields: Fields, view: Fields, changes: list[Difference]
    ) -> Fields:
        """Make changes that stop a VM: one VM at a time, and not again after a refusal."""
        generation = task.metadata["generation"]
        if task.status.get("failedRestart") == generation:
            raise Refused(
                "RestartFailed",
                "the change has failed, as an Event says, and the VM is not stopped for it again: "
                "correct the spec, or remove status.failedRestart",
            )
        if not self._stopping.acquire(blocking=False):
            raise Refused("Waiting", "another VM is being stopped for a change")
        try:
            others = (vm for vm in task.tenant.renewed().all("vm") if vm["id"] in self._owners)
            down = [vm["name"] for vm in others if RESTART_LABEL in vm["labels"]]
            if down and view["name"] not in down:
                raise Refused("Waiting", f"{down[0]} has not started again after its change")
            return self._update(task, fields, view, changes, RESTART_LIMIT_S)
        except (ApiError, OperationFailed, objects.ChangeRefused) as error:
            if not isinstance(error, ApiError) or is_verdict(error):
                task.patch(
                    "record the failure", {"status": {"failedRestart": generation}}, "/status"
                )
            raise
        finally:
            self._stopping.release()

    def _update(
        self, task: Task, fields: Fields, view: Fields, changes: list[Difference], limit_s: float
    ) -> Fields:
        what = f"change {', '.join(change.pointer for change in changes)}"
        if task.condition(READY).get("status") == "True":
            self.report(task, "Updating", what)
        return task.write(
            what,
            lambda: objects.update(task.tenant, self._kind, fields, view, changes, limit_s),
            view,
        )

    def _end_restart(self, task: Task, view: Fields) -> None:
        """Start a VM that an interrupted change has left stopped."""
        if self._kind.name == "vm" and RESTART_LABEL in view["labels"]:
            changes = [c for c in self._kind.compare(task.tenant, {}, view) if c.path == POWER]
            self._update(task, {}, view, changes, WAIT_LIMIT_S)

    def _delete_for_replacement(self, task: Task, fields: Fields, view: Fields) -> None:
        """Delete an object without data, if the API would create its successor."""
        kind, tenant = self._kind, task.tenant
        if obstacle := kind.replacement_obstacle(tenant, view):
            raise Refused("ChangeRefused", obstacle)
        query = (("dry_run", "true"), ("replaces", view["id"]))
        tenant.send("POST", f"/{kind.name}s", kind.creation(fields), query=query)
        self.report(task, "Replacing", f"{kind.name} {view['name']} is being replaced")
        self._delete(task, view, "replace")

    def _delete(self, task: Task, view: Fields, verb: str) -> None:
        task.write(
            f"{verb} {self._kind.name} {view['name']}",
            lambda: objects.delete(task.tenant, self._kind, view["id"], WAIT_LIMIT_S),
            None,
        )

    def _show(self, task: Task, view: Fields) -> None:
        phase, is_ready, message = _state_of(self._kind.name, view)
        status = self._observed(task, view) | {"digest": hidden_digest(task)}
        task.set_condition(READY, is_ready, phase, message, **status)

    def _finalize(self, task: Task) -> None:
        task.leave_pass()
        view, uid = self._recorded(task), task.metadata["uid"]
        if not task.status.get("id") and not why_kept(task.spec, {}):
            view = self._unrecorded(task)
        if view is not None and self._owners.get(view["id"], uid) == uid:
            if why := why_kept(task.spec, view):
                self._end_restart(task, view)
                task.event("Kept", f"{self._kind.name} {view['name']} stays: {why}")
            else:
                self._delete(task, view, "delete")
        task.set_finalizer(present=False)

    def _unrecorded(self, task: Task) -> Fields | None:
        """Return an object whose creation was interrupted, if that is proven."""
        existing = self._kind.find(task.tenant.renewed(), plain_fields(task))
        if existing is None or task.mode is Mode.DRY_RUN:
            return None
        try:
            fields = whole_fields(task)
        except (Refused, KubeError) as error:
            gone = (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN)
            if isinstance(error, KubeError) and error.status not in gone:
                raise
            return None  # Its Secret or the namespace's Role has gone first.
        try:
            object_id = self._creator(task, fields)()
        except ApiError as error:
            if not is_verdict(error):
                raise
            return None
        return task.tenant.get(self._kind.name, object_id)

    def _exists(self, name: str) -> Refused:
        remedy = "set adopt: true to manage it, or choose another name"
        return Refused(
            "AlreadyExists", f"the tenant already has a {self._kind.name} {name}: {remedy}"
        )

    def _taken(self, name: str) -> Refused:
        what = f"{self._kind.name} {name}"
        return Refused("Conflict", f"{what} belongs to another resource: delete one of the two")


def _age(item: Fields) -> tuple[str, str]:
    return item["metadata"]["creationTimestamp"], item["metadata"]["uid"]


def _state_of(kind: str, view: Fields) -> tuple[str, bool, str]:
    """Return an object's phase, whether it is ready, and if not why."""
    if kind == "vm":
        status = view["status"]
        is_ready = status["phase"].lower() == view["spec"]["power"]
        unmet = (found["message"] for found in status["conditions"] if not found["status"])
        why = (status["fault"] or {}).get("detail") or next(filter(None, unmet), "")
        return status["phase"], is_ready, "" if is_ready else why
    if kind == "vm-group":
        is_ready = view["ready_members"] >= view["wanted"] and not view["outdated"]
        progress = f"{view['ready_members']} of {view['wanted']} members are ready"
        if not is_ready:
            return "Progressing", False, view["problem"] or progress
    return "Available", True, ""
