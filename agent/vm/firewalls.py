"""Keeps the security groups of this node's guests enforced, and knows why they are not.

libvirt needs seconds for each NIC, and one group may concern every VM of the node. So filters are
applied in the background, one VM at a time, and hold up no worker. Each reconciliation of a VM asks
for that again, which also repairs changes by other tools. Starts and migrations do not depend on
this module: the hypervisor stores a guest's filters before the guest can run.

A running guest gets a virtual IP only once its record copy is stored, which a restore needs.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from agent.definition import definition_of
from agent.hypervisor.port import GuestFirewalls
from agent.workqueue import WorkQueue
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Desired, Intent, MigrationRole
from shared.parts.firewall import NO_BRIDGE_FIREWALL, NicFirewall
from shared.parts.live.changes import ChangeKind
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.runtime.tracing import bound

log = logging.getLogger(__name__)

# The delay doubles with each failure, since an attempt may occupy libvirt for long.
RETRY_FIRST_S, RETRY_MAX_S = 1.0, 30.0
# A typical change takes a second or two, and is not worth a condition on its VM.
OVERDUE_AFTER_S = 10.0 * TIMEOUT_FACTOR
_OVERDUE = "the node is still applying the last change"
_GUEST_INTENTS = frozenset({Intent.RUN, Intent.PAUSE, Intent.STOP, Intent.RECEIVE})
# The epoch and number of a live change.
_Change = tuple[int, int]


class _VmFirewalls:
    """``changed_s``: since when ``desired`` has not been applied. ``fault`` is None until tried.

    ``allowed`` has the MAC and address of each applied virtual IP. ``tried`` is the last live
    change whose filters were tried, with the fault of that attempt.
    """

    def __init__(self, desired: Desired) -> None:
        self.desired = desired
        self.applied: tuple[NicFirewall, ...] | None = None
        self.changed_s: float | None = None
        self.fault: str | None = None
        self.retry_s = RETRY_FIRST_S
        self.allowed: set[tuple[str, str]] = set()
        self.tried: tuple[_Change, str] | None = None


class FirewallSync:
    def __init__(
        self, firewalls: GuestFirewalls, queue: WorkQueue, is_recorded: Callable[[str], bool]
    ) -> None:
        self._is_recorded = is_recorded
        self._firewalls = firewalls
        self._queue = queue
        self._vms: dict[str, _VmFirewalls] = {}
        self._due: dict[str, None] = {}
        self._task: asyncio.Task[None] | None = None

    def request(self, desired: Desired) -> None:
        """Have a VM's filters applied soon. Called under the VM's lock."""
        is_foreign = desired.adopted and not desired.firewalls
        if desired.intent not in _GUEST_INTENTS or is_foreign:
            self.forget(desired.vm_id)
            return
        vm = self._vms.setdefault(desired.vm_id, _VmFirewalls(desired))
        vm.desired = desired
        if vm.applied != desired.firewalls and vm.changed_s is None:
            vm.changed_s = asyncio.get_running_loop().time()
            asyncio.get_running_loop().call_later(OVERDUE_AFTER_S, self._report_overdue, vm)
        self._due[desired.vm_id] = None
        if self._task is None or self._task.done():
            self._task = asyncio.ensure_future(self._run())

    def __contains__(self, vm_id: str) -> bool:
        return vm_id in self._vms

    def forget(self, vm_id: str) -> None:
        self._vms.pop(vm_id, None)
        self._due.pop(vm_id, None)

    def close(self) -> None:
        self._vms.clear()
        if self._task is not None:
            self._task.cancel()

    def fault(self, vm_id: str) -> str | None:
        """Return why a VM's groups are not enforced; empty if they are, None if unknown."""
        vm = self._vms.get(vm_id)
        if vm is None:
            return None
        if vm.desired.firewalls and not self._firewalls.filters_bridges():
            return NO_BRIDGE_FIREWALL
        if vm.fault or vm.changed_s is None:
            return vm.fault
        waited_s = asyncio.get_running_loop().time() - vm.changed_s
        return _OVERDUE if waited_s > OVERDUE_AFTER_S / 2 else None

    def outcome(self, desired: Desired) -> str | None:
        """Return why the filters of a live change have failed; empty if they are applied.

        Returns None until they were tried, and queues the VM then.
        """
        vm = self._vms.get(desired.vm_id)
        return vm.tried[1] if vm and vm.tried and vm.tried[0] == _change_of(desired) else None

    def _note_attempt(self, vm: _VmFirewalls, desired: Desired, fault: str) -> None:
        if (change := _change_of(desired)) and (vm.tried is None or vm.tried[0] != change):
            vm.tried = change, fault
            self._queue.add(desired.vm_id)

    def _retry(self, vm: _VmFirewalls) -> None:
        self._queue.add_after(vm.desired.vm_id, vm.retry_s)
        vm.retry_s = min(2 * vm.retry_s, RETRY_MAX_S)

    def _report_overdue(self, vm: _VmFirewalls) -> None:
        if vm.changed_s is not None and vm.desired.vm_id in self._vms:
            self._queue.add(vm.desired.vm_id)

    async def _run(self) -> None:
        while self._due:
            vm_id = next(iter(self._due))
            del self._due[vm_id]
            with bound(vm=vm_id):
                await self._apply(self._vms[vm_id])

    async def _apply(self, vm: _VmFirewalls) -> None:
        desired, before = vm.desired, self.fault(vm.desired.vm_id)
        wanted = {(p.mac, address) for p in desired.ports if p.guarded for address in p.virtual_ips}
        if wanted - vm.allowed and not self._is_recorded(desired.vm_id):
            self._retry(vm)
            return
        definition = definition_of(desired, desired.generation)
        try:
            await self._firewalls.apply(definition, migrating=_is_migrating(desired))
        except HypervisorError as error:
            if not isinstance(error, HypervisorUnavailable):
                self._note_attempt(vm, desired, str(error))
            if not isinstance(error, HypervisorUnavailable) and vm.fault != str(error):
                log.warning("%s: its NICs' filters are not applied: %s", desired.name, error)
                vm.fault = str(error)
                self._queue.add(desired.vm_id)
            else:
                self._retry(vm)
            return
        vm.allowed = wanted
        self._note_attempt(vm, desired, "")
        vm.applied, vm.fault, vm.retry_s = desired.firewalls, "", RETRY_FIRST_S
        if vm.desired.firewalls == desired.firewalls:
            vm.changed_s = None
        if self.fault(desired.vm_id) != before:
            self._queue.add(desired.vm_id)


def _change_of(desired: Desired) -> _Change | None:
    change = desired.live_change
    is_of_nic = change is not None and change.kind is ChangeKind.SET_NIC
    return (desired.term.epoch, change.number) if change and is_of_nic else None


def _is_migrating(desired: Desired) -> bool:
    """Return whether libvirt may be transferring the guest; it refuses to change its NICs then."""
    order = desired.migration
    return order is not None and (order.role, order.stage) != (
        MigrationRole.SOURCE,
        MigrationStage.PREPARE,
    )
