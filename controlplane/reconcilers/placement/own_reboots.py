"""Decides whose next reboot is to end its guest, so that the VM starts with its next size.

Only a guest that could be started again at once. The answer is stored nowhere, since it has to
change when etcd takes no writes, too (docs/decisions/0052-own-reboots.md).
"""

from __future__ import annotations

from collections import deque

from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.attempts import PermitStart
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.unpinned_vms import tie_by_data
from shared.derived.vm_properties import disks_change
from shared.errors import NovacronError
from shared.model import AttemptState, Node, Vm
from shared.parts.guest_requests import RequestKind
from shared.parts.next_size import Postponed

# A trial takes some tenths of a millisecond. With more VMs that wait for a size, they take turns.
TRIALS_AT_ONCE_MAX = 50


class ArmReboots:
    """Rechecks a VM as soon as it changes; each pass picks up node, capacity and etcd changes."""

    name = "guest reboots"
    period_s = 1.0

    def __init__(self, term: TermParts, capacity: Capacity) -> None:
        self._term = term
        self._capacity = capacity
        self._queue: deque[str] = deque()
        self._was_refused = False
        term.sessions.ends_at_reboot = self.ends_at_reboot

    async def reconcile(self) -> None:
        vms, is_refused = self._term.state.vms, self._term.applier.is_refused
        is_urgent, self._was_refused = is_refused and not self._was_refused, is_refused
        if is_urgent or not self._queue:
            self._queue = deque(self._term.state.vm_ids_with_next_size())
        due = len(self._queue) if is_urgent else min(len(self._queue), TRIALS_AT_ONCE_MAX)
        for _ in range(due):
            if (stored := vms.get(self._queue.popleft())) is not None:
                self._term.sessions.mark(stored.record)

    def ends_at_reboot(self, vm: Vm) -> bool:
        """Return whether a VM would start with its next size, if its guest ended now."""
        size, attempt, term = vm.next_size, vm.status.attempt, self._term
        if size is None or size.postponed is Postponed.START_FAILED or term.applier.is_refused:
            return False
        if attempt is None or attempt.state is not AttemptState.RUNNING or _is_busy(vm):
            return False
        if tie_by_data(vm):  # Its start may wait for a person, or undo what others have changed.
            return False
        node = term.state.find(Node, attempt.node)
        if node is None or node.faults or node.boot_id != attempt.boot_id:
            return False
        trial = Transaction(term.state, term.ids, term.clock.now(), term.applier.term)
        ended = replace(attempt, state=AttemptState.ENDED)
        trial.put(replace(vm, status=replace(vm.status, attempt=ended)))
        try:
            PermitStart(vm_id=vm.id, by=Author("leader"), check=self._capacity.check).decide(trial)
        except NovacronError:
            return False
        return trial.vm(vm.id).next_size is None


def _is_busy(vm: Vm) -> bool:
    """Return whether the end of a guest would break work off, or its domain is not ours."""
    has_claim = vm.status.migration is not None or vm.status.backup is not None
    has_disk_job = disks_change(vm) or vm.disks.move is not None
    is_open = vm.request_number > vm.status.answered_request
    merges = is_open and vm.request is not None and vm.request.kind is RequestKind.MERGE
    return has_claim or has_disk_job or merges or vm.adoption is not None
