"""Random users, who do everything through the SDK.

Each action begins with what the API shows, so a failed action or a restored control plane leaves no
model to repair. A VM has one user at a time.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Callable, Iterator

from sdk.errors import ClientError, ProblemError, WaitTimeout
from sdk.views.vm import VmView
from tests.soak import guest
from tests.soak.cell import (
    GROUP,
    POOLS,
    SCHEDULE_LABEL,
    SPARE_NETWORK,
    STANDBY_LABEL,
    TARGET,
    VMS,
    WAIT_LIMIT_S,
    Cell,
)
from tests.soak.ledger import Floor

WAIT = {"timeout_s": WAIT_LIMIT_S}
SNAPSHOTS_KEPT, BACKUPS_KEPT, DELETED_KEPT = 2, 3, 2
BOOT_LIMIT_S = 90.0
# A line may be read so much earlier than a time that the API has rounded.
SLACK_S = 1.0


class Skip(Exception):
    """An action does not apply to the present state."""


class Users:
    def __init__(self, cell: Cell) -> None:
        self._cell, self._api, self._ledger = cell, cell.api, cell.ledger
        self._busy: set[str] = set()
        self._lock = threading.Lock()
        self._snapshots: dict[str, Floor] = {}
        self._backups_asked_at: dict[str, list[float]] = {}
        self.weights: dict[Callable[[VmView, random.Random], None], int] = {
            self.snapshot: 5,
            self.revert: 3,
            self.migrate: 4,
            self.move_disk: 4,
            self.plug_volume: 2,
            self.plug_nic: 2,
            self.back_up: 4,
            self.restore_over: 3,
            self.restore_as_new: 3,
            self.clone: 2,
            self.restart: 1,
            self.create: 1,
            self.delete: 3,
            self.undelete: 2,
            self.switch_standby: 1,
            self.update_group: 1,
            self.drain: 1,
            self.switch_port: 1,
        }

    def work(self, rng: random.Random, ended: threading.Event) -> None:
        while not ended.is_set():
            self._cell.history.sleep(rng.uniform(0.2, 2))
            (action,) = rng.choices(list(self.weights), list(self.weights.values()))
            # An action draws a varying count of numbers, which must not shift later actions.
            own = random.Random(rng.random())
            with contextlib.suppress(Skip, ClientError), self._some_vm(own) as vm:
                self._act(action, vm, own)

    def _act(
        self, action: Callable[[VmView, random.Random], None], vm: VmView, rng: random.Random
    ) -> None:
        history, began = self._cell.history, time.monotonic()
        outcome = detail = "done"
        try:
            action(vm, rng)
        except ClientError as error:
            if timeout := _timeout_behind(error):
                history.fail(f"{action.__name__} of {vm.name} never ends: {timeout}", vm.name)
            is_problem = isinstance(error, ProblemError)
            outcome, detail = error.problem.code if is_problem else type(error).__name__, str(error)
            if outcome in ("internal", "illegal_transition"):
                history.fail(f"{action.__name__} of {vm.name} met a bug: {error}", vm.name)
        place = f"{vm.status.node_name}, {vm.spec.disks[0].pool}"
        history.note(
            f"{action.__name__} {vm.name} ({place}) {time.monotonic() - began:.0f} s: {detail}",
            f"{action.__name__}: {outcome}",
        )

    @contextlib.contextmanager
    def _some_vm(self, rng: random.Random) -> Iterator[VmView]:
        vms = sorted(self._ordinary(), key=lambda vm: vm.name)
        with self._lock:
            free = [vm for vm in vms if vm.id not in self._busy]
            vm = _one(rng, [vm for vm in free if self._ledger.guest(vm.id).is_known])
            self._busy.add(vm.id)
        try:
            yield vm
        finally:
            self._busy.remove(vm.id)

    def _ordinary(self) -> list[VmView]:
        return [vm for vm in self._cell.vms() if not (vm.vm_group or vm.id in self._cell.deleted)]

    def _floor(self, vm: VmView) -> Floor:
        return self._ledger.guest(vm.id).floor_at(time.time())

    def _await_write(self, vm_id: str) -> bool:
        """Return whether the guest writes. If not, the end of the round finds out why."""
        since = time.time() + SLACK_S
        while time.time() < since + BOOT_LIMIT_S:
            if self._ledger.guest(vm_id).wrote_at > since:
                return True
            self._cell.history.sleep(0.5)
        return False

    def _await_restart(self, vm_id: str) -> None:
        """Only for a VM that no other user can choose, since this ends their permissions too."""
        if self._await_write(vm_id):
            self._ledger.runs_again(vm_id)

    @contextlib.contextmanager
    def _stopped(self, vm: VmView, rewinds: Floor = ()) -> Iterator[None]:
        """Let the block stop a guest, and start it afterwards."""
        self._ledger.may_stop(vm.id, time.time(), rewinds)
        try:
            yield
        finally:
            if self._api.vms.get(vm.id, latest=True).spec.power != "running":
                self._api.vms.start(vm.id, **WAIT)
        self._await_restart(vm.id)

    @contextlib.contextmanager
    def _new_vm(self, floor: Floor = ()) -> Iterator[str]:
        """Yield the name under which the block creates a VM."""
        if len(self._ordinary()) > VMS:
            raise Skip
        name = self._cell.new_name("v")
        if floor:
            self._ledger.promise(name, floor)
        yield name
        created = self._api.vms.get(name, latest=True)
        self._ledger.identify(created.id, name)
        self._cell.kept.add(created.id)
        self._await_write(created.id)

    def snapshot(self, vm: VmView, rng: random.Random) -> None:
        name = self._cell.new_name("s")
        self._snapshots[name] = self._floor(vm)
        self._api.vms.create_snapshot(vm.id, name=name, quiesced=rng.random() < 0.3, **WAIT)
        for old in self._api.vms.list_snapshots(vm.id)[:-SNAPSHOTS_KEPT]:
            self._api.vms.delete_snapshot(vm.id, old.id, **WAIT)

    def revert(self, vm: VmView, rng: random.Random) -> None:
        own = [it for it in self._api.vms.list_snapshots(vm.id) if it.name in self._snapshots]
        snapshot = _one(rng, own)
        with self._stopped(vm, self._snapshots[snapshot.name]):
            self._api.vms.revert_snapshot(vm.id, snapshot.id, restart=True, **WAIT)

    def migrate(self, vm: VmView, rng: random.Random) -> None:
        if rng.random() < 0.8:
            self._api.vms.migrate(vm.id, **WAIT)
            return
        with self._stopped(vm):
            self._api.vms.stop(vm.id, **WAIT)
            self._api.vms.migrate(vm.id, **WAIT)

    def move_disk(self, vm: VmView, rng: random.Random) -> None:
        pool = rng.choice([pool for pool in POOLS if pool != vm.spec.disks[0].pool])
        self._api.vms.move_disk(vm.id, guest.DISK, pool=pool, **WAIT)

    def plug_volume(self, vm: VmView, rng: random.Random) -> None:
        if attached := [disk.volume for disk in vm.spec.disks if disk.volume]:
            self._api.volumes.detach(attached[0], **WAIT)
            self._api.volumes.delete(attached[0], purge=rng.random() < 0.5)
            return
        name = self._cell.new_name("d")
        self._api.volumes.create(name=name, size_gib=1, pool=rng.choice(POOLS))
        self._api.volumes.attach(name, vm=vm.id, **WAIT)

    def plug_nic(self, vm: VmView, rng: random.Random) -> None:
        if len(vm.status.nics) > 1:
            self._api.vms.delete_nic(vm.id, vm.status.nics[-1].mac)
        else:
            self._api.vms.add_nic(vm.id, network=SPARE_NETWORK, groups=[guest.SECURITY_GROUP])

    def back_up(self, vm: VmView, rng: random.Random) -> None:
        self._backups_asked_at.setdefault(vm.id, []).append(time.time())
        self._api.vms.backup(vm.id, target=TARGET, **WAIT)
        for old in self._api.backups.list(vm=vm.id)[BACKUPS_KEPT:]:
            self._api.backups.delete(old.id)

    def restore_over(self, vm: VmView, rng: random.Random) -> None:
        backup, floor = self._some_backup(vm, rng)
        with self._stopped(vm, floor):
            self._api.vms.stop(vm.id, **WAIT)
            self._api.backups.restore(backup, into="same-vm", **WAIT)

    def restore_as_new(self, vm: VmView, rng: random.Random) -> None:
        backup, floor = self._some_backup(vm, rng)
        with self._new_vm(floor) as name:
            options = {"pool": rng.choice(POOLS), "at_once": rng.random() < 0.3}
            self._api.backups.restore(backup, name=name, start=True, **options, **WAIT)

    def _some_backup(self, vm: VmView, rng: random.Random) -> tuple[str, Floor]:
        """A backup has all that was written before its request; its date is later than that."""
        backup = _one(rng, self._api.backups.list(vm=vm.id))
        asked_at = max(at for at in self._backups_asked_at[vm.id] if at < backup.at.timestamp())
        return backup.id, self._ledger.guest(vm.id).floor_at(asked_at)

    def clone(self, vm: VmView, rng: random.Random) -> None:
        with self._new_vm(self._floor(vm)) as name:
            self._api.vms.clone(vm.id, name=name, start=True, **WAIT)

    def restart(self, vm: VmView, rng: random.Random) -> None:
        with self._stopped(vm):
            self._api.vms.shutdown(vm.id, deadline_s=30, **WAIT)

    def create(self, vm: VmView, rng: random.Random) -> None:
        with self._new_vm() as name:
            labels = rng.choice((STANDBY_LABEL, SCHEDULE_LABEL, {}))
            self._api.vms.create(name=name, template=rng.choice(POOLS), labels=labels, **WAIT)

    def delete(self, vm: VmView, rng: random.Random) -> None:
        if len(self._ordinary()) < VMS:
            raise Skip
        self._ledger.may_stop(vm.id, time.time())
        self._cell.deleted.add(vm.id)
        self._cell.kept.discard(vm.id)
        self._api.vms.delete(vm.id, purge=rng.random() < 0.2, **WAIT)
        for old in self._api.deleted_vms.list()[:-DELETED_KEPT]:
            self._api.deleted_vms.purge(old.id)

    def undelete(self, vm: VmView, rng: random.Random) -> None:
        if len(self._ordinary()) > VMS:
            raise Skip
        deleted = _one(rng, [it for it in self._api.deleted_vms.list() if not it.is_automatic])
        self._api.deleted_vms.undelete(deleted.id, **WAIT)
        self._cell.history.note(f"{deleted.name} is undeleted")
        self._cell.kept.add(deleted.id)
        self._api.vms.start(deleted.id, wait=False)
        self._await_restart(deleted.id)
        self._cell.deleted.discard(deleted.id)

    def switch_standby(self, vm: VmView, rng: random.Random) -> None:
        ((key, value),) = STANDBY_LABEL.items()
        self._api.vms.update(vm.id, labels={key: None if key in vm.labels else value})

    def update_group(self, vm: VmView, rng: random.Random) -> None:
        self._api.vm_groups.update(GROUP, template=rng.choice(POOLS))

    def drain(self, vm: VmView, rng: random.Random) -> None:
        if vm.status.node is None:
            raise Skip
        try:
            self._api.nodes.drain(vm.status.node, **WAIT)
        finally:
            self._api.nodes.uncordon(vm.status.node)

    def switch_port(self, vm: VmView, rng: random.Random) -> None:
        ports = (guest.OPEN_PORT, guest.SWITCHED_PORT)[: rng.randint(1, 2)]
        allow = [f"udp:{port}" for port in ports]
        self._api.security_groups.update(guest.SECURITY_GROUP, allow=allow)


def _timeout_behind(error):
    """An action's cleanup is refused while its operation runs, which must not hide the timeout."""
    while error is not None and not isinstance(error, WaitTimeout):
        error = error.__context__
    return error


def _one(rng, items):
    if not items:
        raise Skip
    return rng.choice(items)
