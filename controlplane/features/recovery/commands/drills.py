"""Makes ordinary VMs from the copies of standby VMs: for a plan's test, or to keep.

A clone has a claim that keeps it from starting until its disks are whole. It has none of its
original's labels, so nothing that selects the original selects it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import admit
from controlplane.commands.conditions import without_condition
from controlplane.commands.network.vm_allocation import free_address, port_of
from controlplane.commands.operations import put_vm
from controlplane.commands.resources.quotas import check_quotas
from controlplane.commands.sagas import new_saga, open_saga
from controlplane.commands.shared_objects import usable
from controlplane.commands.tpm import replace_firmware, saved_firmware
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.attempts import BindVm, NodeCheck
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.peers.rules import check_no_key
from controlplane.features.recovery.commands.failovers import DEADLINE, as_copied, held
from controlplane.features.recovery.rules import (
    ON_HOLD,
    Records,
    Standby,
    chosen_copy,
    data_as_of,
    is_on_hold,
    members_of,
    operations_on,
    order_of,
    source_of,
    standby_of,
)
from shared.derived.vm_properties import PLACED, is_deleted
from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.journals.backups import BackupClaim
from shared.journals.recovery import CLONE, TEST, CopyClone, RecoveryJournal
from shared.model import NicSpec, Power, Vm
from shared.parts.attachments import bare_address
from shared.parts.expiry import Expiry
from shared.parts.nic_places import without_nic
from shared.parts.spec_parts import PlacementSpec
from shared.records.networks import Network
from shared.records.peering.recovery import (
    TEST_LABEL,
    RecoveryMember,
    RecoveryPlan,
    member_id,
)

SUFFIX = "-test"
NAME_CHARS_MAX = 63


class BeginDrill(Struct, frozen=True, kw_only=True, tag="begin_drill"):
    """Opens the test of the plan ``target``, or with a ``name`` the clone of that standby VM.

    Returns the operation's id. Raises NotFound, StateConflict, ValidationFailed.
    """

    target: str
    name: str = ""
    for_s: int = 0
    networks: dict[str, str] = {}
    copy_at: datetime | None = None
    steps: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        tenant, journal = self.planned(transaction)
        kind = CLONE if self.name else TEST
        operation = new_saga(
            transaction,
            kind,
            target=self.target,
            tenant=tenant,
            steps=self.steps,
            no_return=frozenset(),
            by=self.by,
            within=DEADLINE,
            journal=journal,
        )
        open_saga(transaction, operation)
        transaction.audit(kind, self.target, self.by, tenant)
        return operation.id

    def planned(self, transaction: Transaction) -> tuple[str, RecoveryJournal]:
        """Return the tenant and the first journal. Raises as ``decide``."""
        require_level(transaction, REVIEW_LEVEL, "a recovery plan")
        if is_on_hold(transaction):
            raise StateConflict(ON_HOLD)
        for other in operations_on(transaction, self.target):
            raise StateConflict(
                f"{other.id} is in progress: wait, or run novacron op cancel {other.id}"
            )
        journal = RecoveryJournal(copy_at=self.copy_at, for_s=self.for_s, networks=self.networks)
        if self.name:
            vm = transaction.vm(self.target)
            if kept_standby(transaction, vm.id) is None:
                raise StateConflict(f"{vm.name!r} is no standby VM: use novacron vm clone")
            clone = CopyClone(original=vm.name, standby=vm.id, name=self.name)
            return vm.tenant, replace(journal, clones=(clone,))
        plan = transaction.resource(RecoveryPlan, self.target)
        members = [m for m in members_of(transaction, plan.id) if m.failover is None]
        clones = tuple(
            CopyClone(
                original=member.name,
                standby=member.vm,
                name=member.name[: NAME_CHARS_MAX - len(SUFFIX)].rstrip("-.") + SUFFIX,
            )
            for member in members
        )
        journal = replace(journal, label=plan.name, clones=clones)
        check_networks(transaction, plan.tenant, journal, is_new=True)
        return plan.tenant, journal


def kept_standby(records: Records, vm_id: str) -> Standby | None:
    """Return a standby VM with its copies, also one that has left its plan."""
    vm = records.find(Vm, vm_id)
    if vm is None or vm.transit is None or not vm.transit.is_standby:
        return None
    source = vm.transit.other
    member = records.find(RecoveryMember, member_id(source.cell, source.vm))
    if member is None or member.vm != vm.id:
        member = RecoveryMember(
            plan="", tenant=vm.tenant, name=vm.name, source=source, created_at=vm.created_at, id=""
        )
    return standby_of(records, replace(member, vm=vm.id))


def drill_vms(plan: RecoveryPlan, vms: list[Vm]) -> list[Vm]:
    """Return the VMs that a plan's tests have left, unless somebody has removed their expiry."""
    ours = (vm for vm in vms if vm.tenant == plan.tenant and vm.expiry and not is_deleted(vm))
    return [vm for vm in ours if vm.labels.get(TEST_LABEL) == plan.name and not vm.transit]


def check_networks(
    transaction: Transaction, tenant: str, journal: RecoveryJournal, *, is_new: bool = False
) -> None:
    """Raise ValidationFailed unless the networks of a test are isolated."""
    used = {port.network for vm in _originals(transaction, journal) for port in vm.ports}
    faults: list[FieldError] = []
    for old, new in journal.networks.items():
        network, whys = usable(transaction, Network, new, tenant), []
        remedy = "novacron network create NAME --overlay --subnet SUBNET"
        if is_new and used and old not in used:
            whys.append(f"no VM of the plan is in {old!r}, only in {', '.join(sorted(used))}")
        if network is None or network.ovn is None:
            whys.append(f"there is no overlay network {new!r}: create one ({remedy})")
        elif network.router:
            whys.append(f"network {new!r} has a router: use one without ({remedy})")
        elif network.name in used:
            whys.append(f"the plan's VMs fail over to network {new!r}: use another ({remedy})")
        faults += (FieldError(f"/networks/{old}", "not_allowed", why) for why in whys)
    if faults:
        raise ValidationFailed(tuple(faults))


def make_clone(
    transaction: Transaction,
    journal: RecoveryJournal,
    clone: CopyClone,
    operation_id: str,
    by: Author,
    check: NodeCheck,
) -> CopyClone:
    """Create a clone on the node that has the copies, without disks. Raises NovacronError."""
    since, standby = transaction.savepoint(), kept_standby(transaction, clone.standby)
    if standby is None or standby.newest is None:
        raise StateConflict("it has no copy yet")
    if (copy := chosen_copy(standby, journal.copy_at)) is None:
        raise StateConflict("it has no copy that is so old")
    check_no_key(transaction, standby.vm.tenant)
    original, node = as_copied(standby.vm, copy), standby.series.node
    vm = _request(transaction, journal, original, clone.name, by).make(transaction)
    if copy.firmware:
        vm = replace_firmware(transaction, vm, saved_firmware(transaction, copy.firmware))
    if journal.for_s:  # Also if a restore of the cluster ends the operation.
        vm = replace(vm, expiry=expiry_after(transaction.now + DEADLINE, journal))
    claim = BackupClaim(operation=operation_id, restores=True, clones=True)
    vm = replace(vm, status=replace(vm.status, backup=claim))
    admit(transaction, vm)
    transaction.event("vm.created", vm.id, by, tenant=vm.tenant, name=vm.name)
    put_vm(transaction, vm)
    check_quotas(transaction, since)
    BindVm(vm_id=vm.id, node_id=node, by=by, check=check).decide(transaction)
    vm = transaction.vm(vm.id)
    stopped = replace(vm.spec, power=Power.STOPPED)
    put_vm(transaction, replace(vm, spec=stopped, status=without_condition(vm.status, PLACED)))
    source = source_of(transaction, held(standby).other.cell)
    age = transaction.now - data_as_of(standby, copy, source, transaction.now)
    return replace(
        clone,
        vm=vm.id,
        series=standby.series.id,
        copy=copy.id,
        order=order_of(original),
        data_age_s=max(0, round(age.total_seconds())),
    )


def expiry_after(start: datetime, journal: RecoveryJournal) -> Expiry:
    return Expiry(until=start + timedelta(seconds=journal.for_s), keep_s=0)


def _request(
    transaction: Transaction, journal: RecoveryJournal, original: Vm, name: str, by: Author
) -> CreateVm:
    """The standby VM keeps its MACs, and the rules that would keep a clone off its node."""
    spec, places = replace(original.spec, power=Power.RUNNING), original.nic_places
    nics = [replace(nic, mac=None, address=None, virtual_ips=()) for nic in spec.nics]
    if journal.label:
        for index in reversed(range(len(nics))):
            if original.ports[index].network not in journal.networks:
                places = without_nic(places, [nic.slot for nic in nics], index)
                del nics[index]
        nics = list(_test_nics(transaction, journal, original, nics))
    guest = replace(spec.guest, ssh_keys=())
    return CreateVm(
        name=name,
        tenant=original.tenant,
        labels={TEST_LABEL: journal.label} if journal.label else {},
        spec=replace(spec, nics=tuple(nics), guest=guest, placement=PlacementSpec()),
        by=by,
        nic_places=places,
    )


def _test_nics(
    transaction: Transaction, journal: RecoveryJournal, original: Vm, nics: list[NicSpec]
) -> Iterator[NicSpec]:
    """Yield NICs with their own addresses, or else with ones that no other VM of the test has."""
    tenant, taken = original.tenant, set[tuple[str, str]]()
    ports = (port for port in original.ports if port.network in journal.networks)
    for nic, port in zip(nics, ports, strict=True):
        address = port.address and bare_address(port.address)
        nic = replace(nic, network=journal.networks[port.network], address=address)
        network = usable(transaction, Network, nic.network, tenant)
        is_free = address and port_of(transaction, tenant, "", nic, port.mac, (), "", []).address
        if not is_free and network is not None:
            for vm in _originals(transaction, journal):
                taken.update((network.key, bare_address(p.address)) for p in vm.ports if p.address)
            address = free_address(transaction, network, taken)
            nic = replace(nic, address=address and bare_address(address))
            taken.add((network.key, nic.address or ""))
        yield nic


def _originals(transaction: Transaction, journal: RecoveryJournal) -> Iterator[Vm]:
    return filter(None, (transaction.find(Vm, clone.standby) for clone in journal.clones))


def new_macs(original: Vm, clone: Vm, journal: RecoveryJournal) -> Mapping[str, str]:
    """Return the MACs of a clone's NICs, by those of its original."""
    ports = (p for p in original.ports if not journal.label or p.network in journal.networks)
    return {old.mac: new.mac for old, new in zip(ports, clone.ports, strict=True)}
