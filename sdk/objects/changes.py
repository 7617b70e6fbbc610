"""Creates, updates and deletes objects. Each function can be interrupted and repeated."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus

import msgspec
from msgspec import Struct

from ..errors import ApiError, ClientError, OperationFailed, WaitTimeout
from ..retries import SystemClock
from .approval import ApprovedChanges, ChangeRefused, outdated
from .differences import Difference, Effect
from .inventory import Inventory
from .kind import Kind, Request
from .kinds import KINDS
from .shapes import Fields
from .tenant_cells import delete_with_cells
from .vms import POWER, RESTART_LABEL

# More than a VM needs for all its disks, NICs and CDs together.
REQUESTS_MAX = 150
# Another caller may change the object between a read and a request: try again so often.
CONFLICTS_MAX = 5
# A node that is online removes the files of a migrated VM within seconds.
CLEANUP_S = 60.0
_OPEN = tuple(("state", state) for state in ("pending", "running", "cancelling"))


class Created(Struct, frozen=True):
    """A new object. ``operation`` is the id of its creation, if that takes time.

    ``secrets`` has what the API returns only this once.
    """

    id: str
    operation: str = ""
    secrets: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"Created(id={self.id!r}, operation={self.operation!r})"


def create(inventory: Inventory, kind: Kind, fields: Fields, key: str = "") -> Created:
    """Send the create request, and return as soon as the API has accepted it.

    ``finish`` must follow. ``key`` is the idempotency key. Raises ClientError.
    """
    if obstacle := kind.creation_obstacle(fields):
        raise ChangeRefused(obstacle)
    body = kind.with_defaults(inventory, kind.creation(fields))
    answer = inventory.send("POST", f"/{kind.name}s", body, key=key)
    if "target_kind" in answer:
        return Created(answer["target"], answer["id"])
    return Created(answer["id"], "", {n: answer[n] for n in kind.shown_once if answer.get(n)})


def finish(
    inventory: Inventory,
    kind: Kind,
    fields: Fields,
    created: Created,
    timeout_s: float | None = None,
) -> Fields:
    """Wait for a creation, set the fields that its request lacks, and return the view."""
    if created.operation:
        inventory.transport.wait(created.operation, timeout_s, tenant=inventory.tenant)
    view = _present(inventory, kind, created.id)
    body = kind.creation(fields)
    later = {name: value for name, value in fields.items() if body.get(name) != value}
    pending = kind.compare(inventory, later, view) if later else []
    # The plan of a creation has no side effects; the object may be that of another run.
    for change in pending:
        if change.effect is not Effect.IN_PLACE or (change.reason and change.path != POWER):
            raise outdated(change)
    return update(inventory, kind, later, view, pending, timeout_s) if pending else view


def update(
    inventory: Inventory,
    kind: Kind,
    fields: Fields,
    view: Fields,
    approved: Sequence[Difference],
    timeout_s: float | None = None,
) -> Fields:
    """Remove the approved differences, and return the new view. Raises ClientError.

    The object is read and compared again before each request. What has begun to differ since the
    plan is left alone, and a stop or a loss that the plan did not have is refused.
    """
    if refused := [change for change in approved if change.effect is Effect.REPLACE]:
        raise ChangeRefused(f"{refused[0].pointer}: {refused[0].reason}")
    if kind.name == "vm" and view.get("moved") and approved:
        raise ChangeRefused(f"vm {view['name']} {kind.obstacle(view)}")
    run = _Update(inventory, kind, fields, view["id"], approved, timeout_s)
    try:
        return run.converge()
    except (ApiError, OperationFailed, ChangeRefused):
        with suppress(ClientError):
            run.recover(view)
        raise


def delete(
    inventory: Inventory, kind: Kind, object_id: str, timeout_s: float | None = None
) -> None:
    """Delete an object unless it is protected, and wait until it is gone. Raises ClientError."""
    deadline = _Deadline(timeout_s)
    busy_vm = _BusyVm(inventory, kind, deadline)
    while (view := inventory.get(kind.name, object_id)) is not None:
        if view.get("protected"):
            raise ChangeRefused(f"{kind.name} {view['name']} is protected from deletion")
        if kind.name == "vm" and (view.get("cloud") or view.get("moved")):
            raise ChangeRefused(f"vm {view['name']} {kind.obstacle(view)}")
        try:
            for request in kind.deletion(view):
                _perform(inventory, request, deadline)
        except ApiError as error:
            now = inventory.get(kind.name, object_id)
            if now is not None and not now.get("deleting"):
                if busy_vm.awaited(error, now):
                    continue
                if kind.name == "tenant" and now.get("cells") and error.problem.code == "in_use":
                    delete_with_cells(inventory, now)
                    break
                raise
        break
    while inventory.get(kind.name, object_id) is not None:
        deadline.sleep(f"{kind.name} {object_id} is still being deleted")


def snapshots_with(inventory: Inventory, volume: Fields) -> list[str]:
    """Return the names of the snapshots that keep a volume attached, newest first."""
    try:
        found = inventory.send("GET", f"/vms/{volume['vm']}/snapshots") if volume["vm"] else {}
    except ApiError:
        return []  # The VM is gone or hidden, and the deletion will tell.
    return [s["name"] for s in reversed(found.get("items", ())) if volume["disk"] in s["disks"]]


def delete_snapshots_with(inventory: Inventory, volume: Fields, timeout_s: float | None) -> None:
    """Delete the snapshots that contain a volume, beside others who do so. Raises ClientError."""
    deadline = _Deadline(timeout_s)
    busy_vm = _BusyVm(inventory, KINDS["volume"], deadline)
    while names := snapshots_with(inventory, volume):
        try:
            path = f"/vms/{volume['vm']}/snapshots/{names[0]}"
            _perform(inventory, Request("DELETE", path), deadline)
        except ApiError as error:
            if error.problem.code != "not_found" and not busy_vm.awaited(error, volume):
                raise


def open_operations(inventory: Inventory, target: str = "") -> list[Fields]:
    """Return the unfinished operations of the tenant, or of one object."""
    query = (*_OPEN, *([("target", target)] if target else []))
    items = inventory.transport.items("/operations", query, tenant=inventory.tenant)
    return [msgspec.json.decode(item) for item in items]


class _Deadline:
    POLL_S = 0.25

    def __init__(self, timeout_s: float | None) -> None:
        self._clock = SystemClock()
        self._end_s = None if timeout_s is None else self._clock.monotonic_s() + timeout_s

    @property
    def left_s(self) -> float | None:
        return None if self._end_s is None else max(self._end_s - self._clock.monotonic_s(), 0)

    def sleep(self, message: str) -> None:
        if self.left_s == 0:
            raise WaitTimeout(message)
        self._clock.sleep(self.POLL_S)


class _BusyVm:
    """Waits for a VM that has refused a request: its disks take one change at a time."""

    def __init__(self, inventory: Inventory, kind: Kind, deadline: _Deadline) -> None:
        self._inventory = inventory
        self._kind = kind
        self._deadline = deadline
        self._last_spec: Fields | None = None

    def awaited(self, error: ApiError | OperationFailed, view: Fields, body: object = None) -> bool:
        """Return whether to repeat a refused request, after waiting. Raises WaitTimeout."""
        named = body.get("vm") if isinstance(body, dict) else None
        reference = view["id"] if self._kind.name == "vm" else named or view.get("vm")
        if not (reference and isinstance(error, ApiError)):
            return False
        if error.problem.code != "state_conflict":
            return False
        try:
            vm = self._inventory.get("vm", reference)
            operations = [] if vm is None else open_operations(self._inventory, vm["id"])
        except ApiError:
            return False  # The refusal says more than a missing permission to read.
        # The operation that caused the refusal may have ended since. So a refusal is final only
        # when it comes again, and nothing has happened to the VM in between.
        if vm is None or (not operations and vm["spec"] == self._last_spec):
            return False
        self._last_spec = None if operations else vm["spec"]
        if self._deadline.left_s == 0:
            raise WaitTimeout(f"vm {vm['name']} is still busy: {error.problem.detail}")
        _await_operations(self._inventory, operations, self._deadline)
        if not operations:
            self._await_cleanup(vm)
        return True

    def _await_cleanup(self, vm: Fields) -> None:
        """Wait for the source node of a migration, whose cleanup outlasts the operation."""
        limit = _Deadline(CLEANUP_S)
        while vm["status"]["left_on"] and limit.left_s:
            self._deadline.sleep(f"the previous node of vm {vm['name']} has not cleaned up yet")
            vm = _present(self._inventory, KINDS["vm"], vm["id"])


class _Update:
    """Sends one request after the other until an object has the approved values."""

    def __init__(
        self,
        inventory: Inventory,
        kind: Kind,
        fields: Fields,
        object_id: str,
        approved: Sequence[Difference],
        timeout_s: float | None,
    ) -> None:
        self._inventory = inventory
        self._kind = kind
        self._fields = fields
        self._id = object_id
        self._approved = approved
        self._deadline = _Deadline(timeout_s)
        self._busy_vm = _BusyVm(inventory, kind, self._deadline)

    def converge(self) -> Fields:
        view = _present(self._inventory, self._kind, self._id)
        hidden = self._kind.uncompared(self._inventory, self._fields, view)
        # These were compared with the caller's own record, so each is sent once.
        unseen = [
            change
            for change in self._approved
            if change.path[0] in hidden or self._kind.is_nested_secret(change.path)
        ]
        fields = self._kind.with_kept_values(self._inventory, self._fields, view)
        approved = ApprovedChanges(self._inventory, self._kind, fields, self._approved)
        last, conflicts, accepted = None, 0, 0
        while True:
            fields, pending = approved.pending(view, is_untouched=last is None)
            if not (pending or unseen):
                return view
            request = self._kind.next_request(fields, view, unseen or pending)
            if (request, pending) == last or accepted == REQUESTS_MAX:
                break
            try:
                answer = _perform(self._inventory, request, self._deadline)
            except (ApiError, OperationFailed) as error:
                if not self._busy_vm.awaited(error, view, request.body):
                    conflicts += 1
                    if conflicts > CONFLICTS_MAX or not self._awaited_others(error, view):
                        raise
            else:
                last, unseen = (request, pending), []
                accepted += 1
                self._await_guest(answer, view)
            view = _present(self._inventory, self._kind, self._id)
        pointers = ", ".join(change.pointer for change in pending)
        raise ChangeRefused(f"the API accepted the change, but {pointers} still differs")

    def recover(self, before: Fields) -> None:
        """After a failure, start a VM again that was stopped, or reattach a volume."""
        view = _present(self._inventory, self._kind, self._id)
        if request := self._kind.undo_request(self._fields, before, view):
            self._undo(request, view)
        if RESTART_LABEL in view.get("labels", ()):
            self._fields, self._approved = {}, ()
            self.converge()

    def _await_guest(self, answer: Fields, before: Fields) -> None:
        """Wait for the live change that a request has begun; its failure is final."""
        if (operation := answer.get("live_change")) and operation != before.get("live_change"):
            inventory = self._inventory
            inventory.transport.wait(operation, self._deadline.left_s, tenant=inventory.tenant)

    def _undo(self, request: Request, view: Fields) -> None:
        while True:
            try:
                _perform(self._inventory, request, self._deadline)
                return
            except ApiError as error:
                if not self._busy_vm.awaited(error, view, request.body):
                    raise

    def _awaited_others(self, error: ApiError | OperationFailed, before: Fields) -> bool:
        """Return whether someone else has changed or held the object, after waiting for them."""
        statuses = (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED)
        if error.problem.status not in statuses and error.problem.code != "superseded":
            return False
        operations = open_operations(self._inventory, before.get("vm") or self._id)
        _await_operations(self._inventory, operations, self._deadline)
        return bool(operations) or self._inventory.get(self._kind.name, self._id) != before


def _await_operations(inventory: Inventory, operations: list[Fields], deadline: _Deadline) -> None:
    for operation in operations:
        with suppress(OperationFailed):
            inventory.transport.wait(operation["id"], deadline.left_s, tenant=inventory.tenant)


def _perform(inventory: Inventory, request: Request, deadline: _Deadline) -> Fields:
    if_match = f'"{request.if_match}"' if request.if_match else ""
    answer: Fields = inventory.send(request.method, request.path, request.body, if_match=if_match)
    if "target_kind" in answer:
        inventory.transport.wait(answer["id"], deadline.left_s, tenant=inventory.tenant)
    return answer


def _present(inventory: Inventory, kind: Kind, object_id: str) -> Fields:
    view = inventory.get(kind.name, object_id)
    if view is None:
        raise ChangeRefused(f"{kind.name} {object_id} has been deleted meanwhile")
    return view
