"""Follows the secret in each guest's TPM, and compares it with what starts and records have.

Secrets are rising numbers; 0 is an empty TPM.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from msgspec import Struct

from agent.simulated.tpms import is_loadable, secret_of
from controlplane.crypto.encryption import decrypt_tpm
from shared.derived.vm_properties import is_deleted
from shared.model import Operation, Vm
from shared.parts.tpm import EncryptedTpm
from shared.records.tpm import SavedFirmware, TpmState
from tests.sim.cluster import SimCluster
from tests.sim.components.encryptor import PlainEncryptor
from tests.sim.observers.events import (
    Arrived,
    Committed,
    Resumed,
    SaidOff,
    SimEvent,
    Started,
    TpmRecorded,
    TpmStarted,
)
from tests.sim.observers.replay import Replay


class Guest(Struct):
    """The last guest of a VM, and the secrets that its next one may find."""

    node: str = ""
    # The destination of a migration that has the guest, and has not resumed it.
    arrived_on: str = ""
    uuid: str = ""
    generation: int = 0
    generation_id: str = ""
    # One secret; after a revert, all that the guest had while the snapshot was being taken.
    newest: set[int] = set()
    # The secrets since the recorded one, which are acceptable if the file is damaged or fenced.
    recent: set[int] = set()
    is_damaged: bool = False
    is_fenced: bool = False
    recorded: int = 0
    is_missing: bool = False
    saved: set[int] = set()
    # The secrets that only a fenced node had when the VM went on, by node.
    stranded: dict[str, int] = {}
    snapshots: dict[str, set[int]] = {}
    open_snapshot: str = ""
    # The disk change and the secrets of a revert that its node has not confirmed.
    revert: tuple[int, set[int]] | None = None
    # None: a revert was requested, but not carried out.
    is_reverted: bool | None = False

    def acceptable(self) -> set[int]:
        return self.newest | (self.recent if self.is_damaged or self.is_fenced else set())

    def holds(self, secret: int) -> None:
        self.extend_snapshot()
        self.newest, self.is_damaged = {secret}, False
        self.recent.add(secret)

    def extend_snapshot(self) -> None:
        if self.open_snapshot:
            self.snapshots[self.open_snapshot] |= self.acceptable()

    def apply_revert(self, vm: Vm) -> None:
        if self.revert is not None and vm.disks.rewound == self.revert[0]:
            self.newest, self.recent = set(self.revert[1]), set(self.revert[1])
            self.is_reverted = True
        self.revert = None


class TpmWitness:
    def __init__(self, cluster: SimCluster, replay: Replay, outcomes: Counter[str]) -> None:
        self._cluster = cluster
        self._replay = replay
        self._outcomes = outcomes
        self._reverts: set[str] = set()
        self.guests: dict[str, Guest] = defaultdict(lambda: Guest(newest={0}, recent={0}))

    def take(self, event: SimEvent) -> None:
        """Observe what follows from an event that the replay has taken."""
        if isinstance(event, Arrived | Started | Resumed) and event.vm_id in self.guests:
            self.guests[event.vm_id].arrived_on = event.node if isinstance(event, Arrived) else ""
        if isinstance(event, Started):
            self._started(event)
        elif isinstance(event, SaidOff):
            for guest in self.guests.values():
                source = self._cluster.nodes.get(guest.node)
                if guest.arrived_on == event.node and guest.uuid not in source.state.tpms.files:
                    guest.node = event.node
                guest.is_fenced |= guest.node == event.node
        elif isinstance(event, Committed):
            self._committed([record for _, _, record in event.records])

    def complaints(self) -> Iterator[str]:
        """Yield the secrets that a cluster at rest has not saved, and the files that are left."""
        nodes = {name: node for name, node in self._cluster.nodes.items() if not node.is_gone}
        for vm_id, guest in self.guests.items():
            vm = self._replay.vms.get(vm_id)
            if vm is None or is_deleted(vm):
                left = (name for name in nodes if guest.uuid in nodes[name].state.tpms.files)
                yield from (f"{name} has the TPM state of the deleted {vm_id}" for name in left)
                continue
            # A revert waits for ever for a node that is gone.
            reverted_to = set() if guest.revert is None else guest.revert[1]
            if guest.recorded not in guest.acceptable() | reverted_to:
                yield f"the record of {vm_id} has secret {guest.recorded}, not {guest.newest}"
            for name, secret in guest.stranded.items():
                if name in nodes and secret not in guest.saved:
                    yield f"secret {secret} of {vm_id} was not retained when {name} returned"

    def _started(self, event: Started) -> None:
        guest, vm = self.guests[event.vm_id], self._replay.vms.get(event.vm_id)
        state = self._cluster.nodes[event.node].state
        content = state.tpms.read_secret(event.vm_id)
        if vm is None or content is None or event.generation < guest.generation:
            return
        domain, secret = state.domains[event.vm_id], int(content or 0)
        guest.apply_revert(vm)
        self._cluster.observe(
            TpmStarted(
                vm.id,
                secret,
                tuple(sorted(guest.acceptable())),
                guest.is_reverted if guest.generation else None,
                has_new_id=domain.generation_id != guest.generation_id,
            )
        )
        circumstances = {
            "on another node": guest.node != event.node,
            "after a revert": guest.is_reverted,
            "after damage": guest.is_damaged,
            "after fencing": guest.is_fenced,
        }
        self._outcomes.update(
            f"secret read {how}" for how in circumstances if secret and circumstances[how]
        )
        if secret not in guest.newest and not guest.is_damaged:
            guest.stranded[guest.node] = max(guest.newest)
        guest.holds(secret)
        guest.node, guest.uuid, guest.generation = event.node, domain.uuid, event.generation
        guest.generation_id, guest.is_reverted = domain.generation_id, False
        guest.is_fenced = (event.node, event.boot_id) in self._replay.proofs

    def _committed(self, records: list[object]) -> None:
        for record in records:
            if isinstance(record, Operation) and record.kind == "vm.revert":
                self._revert_requested(record)
            elif isinstance(record, SavedFirmware):
                self.guests[record.vm].saved.add(_secret_in(record.firmware.tpm) or 0)
        for record in records:
            if isinstance(record, TpmState):
                self._recorded(record)
        for record in records:
            if isinstance(record, Vm):
                self._follow_disks(record)

    def _revert_requested(self, operation: Operation) -> None:
        if operation.id in self._reverts:
            return
        self._reverts.add(operation.id)
        vm, guest = self._replay.vms[operation.target], self.guests[operation.target]
        below = set(vm.disks.files[0].files)
        bases = (old for old in vm.disks.snapshots if set(old.files[0].files) <= below)
        snapshot = max(bases, key=lambda base: len(base.files[0].files))
        guest.revert = (vm.disks.change, guest.snapshots[snapshot.id])
        guest.is_reverted = guest.is_reverted or None

    def _follow_disks(self, vm: Vm) -> None:
        guest = self.guests[vm.id]
        for snapshot in vm.disks.snapshots:
            if snapshot.id not in guest.snapshots:
                guest.snapshots[snapshot.id], guest.open_snapshot = set(), snapshot.id
        guest.extend_snapshot()
        if vm.disks_before is None:
            guest.open_snapshot = ""
            guest.apply_revert(vm)

    def _recorded(self, record: TpmState) -> None:
        guest, secret = self.guests[record.id], _secret_in(record.current.state)
        guest.is_missing = record.current.is_missing
        if secret is None and guest.revert is not None:
            # The snapshot's state is corrupted, so the guest keeps the one that it had.
            guest.revert = (guest.revert[0], {guest.recorded})
        if secret is None or secret == guest.recorded:
            return
        if guest.revert is None:
            is_newest = secret in guest.newest
            self._cluster.observe(TpmRecorded(record.id, secret, guest.recorded, is_newest))
            guest.extend_snapshot()
            guest.recent = {secret, *(later for later in guest.recent if later > secret)}
        guest.recorded = secret


def _secret_in(state: EncryptedTpm | None) -> int | None:
    """Return None for a state that swtpm would reject."""
    if state is None:
        return 0
    content = decrypt_tpm(PlainEncryptor(), state)
    return int(secret_of(content) or 0) if is_loadable(content) else None
