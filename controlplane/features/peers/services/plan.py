"""Derives this cluster's VM from a peer's description, and finds every obstacle on both sides."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import msgspec
from msgspec import Struct
from msgspec.structs import astuple, replace

from controlplane.commands.admission_rules import admit
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.quotas import check_quota_for
from controlplane.commands.returns.identity import predecessor
from controlplane.commands.vm.cpu import model_to_start, settle_model
from controlplane.features.peers import wire
from controlplane.features.peers.client import printable
from controlplane.features.peers.rules import check_no_key, platform_of
from controlplane.features.peers.services.plan_nics import NicPlan
from controlplane.services.context import Context, Principal
from controlplane.services.dry_run import scratch_transaction
from controlplane.services.placement.placement import hypothetical_vm, planned
from controlplane.services.placement.plans import refusals_elsewhere
from controlplane.services.schemas.plan_views import ReasonView, coded
from controlplane.services.schemas.requests import NewVm
from controlplane.services.spec.label_selection import (
    RECEIVES_TRAFFIC,
    automation_notes,
    traffic_notes,
)
from controlplane.services.spec.validation import name_faults, new_vm_faults
from controlplane.services.spec.vm_copies import (
    NO_FAULTS,
    copied_spec,
    matching_flavor,
    without_deleted_references,
)
from shared.derived.ceph_images import ceph_pools_of
from shared.derived.quotas import MEASURES, amounts_of
from shared.errors import CellRefused, FieldError, FieldErrors, NovacronError
from shared.journals.peers import Arrival, Counterpart, Transit, TransitStage
from shared.model import SCHEMA_LEVEL, Node, Vm, VmSpec
from shared.parts.attachments import VirtualIps
from shared.parts.spec_parts import Cdrom
from shared.records.identity import Tenant
from shared.records.pools import Pool
from shared.records.volumes import Volume
from shared.runtime.codec import pack
from shared.text.names import Name
from shared.text.open_enum import OpenEnum
from shared.text.units import KIB

# Far more than the PCI buses of a VM have.
PLACES_MAX = 256
# More than a request can give a VM, and less than etcd takes.
SEED_BYTES_MAX = 512 * KIB


class ArrivalPlan:
    """``networks`` and ``pools`` map the peer's names to this cluster's. ``standby`` is the VM
    that this cluster already has for the described one.

    Raises CellRefused for a description that no user could have written.
    """

    def __init__(
        self,
        context: Context,
        principal: Principal,
        source: Counterpart,
        found: wire.Description,
        networks: Mapping[str, str],
        pools: Mapping[str, str],
        standby: Vm | None = None,
    ) -> None:
        self._context, self._principal, self._source = context, principal, source
        self._found, self._tenant = found, principal.scope.tenant
        self.obstacles = [
            FieldError(
                "/vm", printable(fault.code), f"in {source.peer}: {printable(fault.message)}"
            )
            for fault in found.obstacles
        ]
        self.changes: list[str] = []
        self.stays = list(map(printable, found.stays))
        self.warnings: list[ReasonView] = []
        self.rule_warnings: tuple[ReasonView, ...] = ()
        self.node: Node | None = None
        self._old, records = standby, RecordView(context.state)
        with self.collecting("/vm"):
            self._old = standby or predecessor(records, self._tenant, found.domain_uuid)
        if standby is None:
            with self.collecting("/vm"):
                check_no_key(scratch_transaction(context), self._tenant)
        self.new = self._new_vm(self._described(), networks, pools)

    @contextmanager
    def collecting(self, pointer: str) -> Iterator[None]:
        """Count a check's error as an obstacle."""
        try:
            yield
        except FieldErrors as error:
            self.obstacles += error.errors
        except NovacronError as error:
            self.obstacles.append(FieldError(pointer, error.code, str(error)))

    def _described(self) -> Vm:
        """Return the peer's VM as a new one could have it, with its MACs and addresses."""
        found, now = self._found, self._context.clock.now()
        vm = Vm(
            id=found.vm,
            name=found.name,
            tenant=self._tenant,
            created_at=now,
            updated_at=now,
            spec=found.spec,
            ports=found.ports,
            flavor=found.flavor,
            domain_name="",
            domain_uuid="",
        )
        try:
            if len(vm.ports) != len(vm.spec.nics):
                raise ValueError("its ports are not those of its NICs")
            spec = copied_spec(vm, [disk.name for disk in vm.spec.disks], keep_addresses=True)
            spec = replace(spec, container=None, devices=())
            _check_description(found, spec)
        except ValueError as error:
            why = f"{self._source.peer} has sent an invalid VM: {printable(str(error))}"
            raise CellRefused(why) from None
        if (found.spec.container or found.spec.devices) and not found.obstacles:
            why = "containers and VMs with passthrough devices cannot migrate between clusters"
            self.obstacles.append(FieldError("/vm", "not_allowed", why))
        return replace(vm, spec=spec)

    def _new_vm(self, vm: Vm, networks: Mapping[str, str], pools: Mapping[str, str]) -> NewVm:
        state, found = self._context.state, self._found
        replaces = "" if self._old is None else self._old.id
        nics = NicPlan(RecordView.without(state, Vm, replaces), vm, found, networks, self._old)
        self.obstacles += nics.faults
        self.changes += nics.changes
        self.warnings += nics.warnings
        disks = tuple(replace(disk, pool=pools.get(disk.pool, disk.pool)) for disk in vm.spec.disks)
        for was, disk in zip(vm.spec.disks, disks, strict=True):
            if was.pool != disk.pool:
                self.changes.append(f"disk {disk.name} moves from pool {was.pool} to {disk.pool}")
        cdroms = tuple(Cdrom(image=cdrom.image) for cdrom in vm.spec.cdroms)
        spec = replace(vm.spec, disks=disks, nics=nics.nics, cdroms=cdroms)
        spec = without_deleted_references(state, self._tenant, spec)
        for before, after in zip(cdroms, spec.cdroms, strict=True):
            if before != after:
                self.stays.append(f"CD {before.image}: no image has that name here")
        flavor = matching_flavor(state, self._tenant, vm, spec)
        if vm.flavor and flavor is None:
            self.changes.append(f"it keeps its size without flavor {vm.flavor}, which differs here")
        if self._old is not None:
            self.changes.append(f"the migrated VM {self._old.name} here gives way, and is renamed")
        return NewVm(
            name=found.name,
            description=found.description,
            spec=spec,
            labels=found.labels,
            flavor=flavor,
            replaces=replaces,
        )

    async def check(self) -> None:
        """Make the checks of a creation, and choose a node."""
        state, new = self._context.state, self.new
        if self._found.spec.container is not None:
            return
        faults = self.check_spec()
        self._admit(hypothetical_vm(self._context, self._principal, new))
        await self._place(_without_faulty_parts(new.spec, faults))
        self.changes += automation_notes(state, self._tenant, new.labels)
        self.warnings += coded(RECEIVES_TRAFFIC, traffic_notes(state, self._tenant, new.labels))
        if self._found.level > SCHEMA_LEVEL:
            why = f"{self._source.peer} has a newer release: settings that are new there are lost"
            self.warnings.append(ReasonView(code="newer_source", message=why))

    def check_spec(self) -> list[FieldError]:
        """Check the new VM's names and spec, and return the faults of the spec."""
        state, new = self._context.state, self.new
        faults = [f for f in new_vm_faults(state, self._tenant, new) if f.code not in NO_FAULTS]
        for index, nic in enumerate(new.spec.nics):
            at = f"/spec/nics/{index}"
            if any((f.pointer, f.code) == (f"{at}/network", "not_found") for f in faults):
                # Drop what only follows from the missing network.
                faults = [f for f in faults if f.code != "not_allowed" or at not in f.pointer]
                self.warnings = [w for w in self.warnings if str(nic.mac) not in w.message]
        faults += self._ceph_faults()
        self.obstacles += (*self._taken_names(), *map(self._with_remedy, faults))
        return faults

    def _taken_names(self) -> Iterator[FieldError]:
        state, name = self._context.state, self.new.name
        if state.vm_id_by_name(self._tenant, name) not in (None, self.new.replaces):
            why = f"another VM has the name {name!r} here: rename one (novacron vm set --name)"
            yield FieldError("/name", "name_taken", why)
        for moved in self._found.volumes:
            yield from name_faults(moved.name, "/volumes")
            volume = state.named(Volume, moved.name, self._tenant)
            if volume is not None and volume.vm != self.new.replaces:
                why = f"another volume has the name {moved.name!r} here, so its own gets a suffix"
                self.warnings.append(ReasonView(code="volume_renamed", message=why))

    def _ceph_faults(self) -> Iterator[FieldError]:
        disks = self.new.spec.disks
        ceph = ceph_pools_of((stored.record for stored in self._context.state.all_of(Pool)), disks)
        for index, (was, disk) in enumerate(zip(self._found.spec.disks, disks, strict=True)):
            if disk.pool in ceph:
                why = (
                    f"disk {disk.name} cannot be copied into Ceph pool {disk.pool}: choose a "
                    f"directory pool (--pool {was.pool}=POOL), then run novacron vm move-disk"
                )
                yield FieldError(f"/spec/disks/{index}/pool", "ceph_destination", why)

    def _with_remedy(self, fault: FieldError) -> FieldError:
        match fault.code, fault.pointer.split("/")[2:]:
            case "not_found", ["nics", index, "network"]:
                remedy = f"--network {self._found.ports[int(index)].network}=NETWORK"
            case "not_found", ["disks", index, "pool"]:
                remedy = f"--pool {self._found.spec.disks[int(index)].pool}=POOL"
            case _:
                return fault
        return replace(fault, message=f"{fault.message}; map it with {remedy}")

    def _admit(self, vm: Vm) -> None:
        transaction = scratch_transaction(self._context)
        try:
            self.rule_warnings = coded("rule_warned", admit(transaction, vm))
        except FieldErrors as violated:
            self.obstacles += (replace(error, code=violated.code) for error in violated.errors)
        asked = list(amounts_of(vm))
        asked[MEASURES.index("volumes")] = len(self._found.volumes)
        if self._old is not None:
            index = MEASURES.index("addresses")
            asked[index] -= amounts_of(self._old)[index]
        if (tenant := transaction.find(Tenant, self._tenant)) is not None:
            with self.collecting("/tenant"):
                check_quota_for(transaction, tenant, tuple(asked))

    async def _place(self, spec: VmSpec) -> None:
        context, now = self._context, self._context.clock.now()
        arrival = Arrival(series="", source_epoch=0)
        held = Transit(stage=TransitStage.ARRIVING, other=self._source, since=now, arrival=arrival)
        vm = hypothetical_vm(context, self._principal, replace(self.new, spec=spec))
        placement = await planned(context, self._principal, replace(vm, transit=held))
        self.node = context.state.find(Node, placement.node or "")
        if self.node is None:
            reasons = refusals_elsewhere(vm, placement)
            self.obstacles += (FieldError("/placement", r.code, r.message) for r in reasons)
            return
        transaction = scratch_transaction(context)
        settle_model(transaction, self._principal.author)
        here = platform_of(model_to_start(transaction, vm, self.node), self.node)
        for what, value in here.items():
            if value != (was := printable(self._found.platform.get(what, value))):
                why = f"its {what} changes from {was} to {value}"
                code = f"{what.lower().replace(' ', '_')}_changes"
                self.warnings.append(ReasonView(code=code, message=why))


def _without_faulty_parts(spec: VmSpec, faults: list[FieldError]) -> VmSpec:
    """Return a spec whose placement does not repeat the faults of its disks and NICs."""
    parts = {"/".join(fault.pointer.split("/")[2:4]) for fault in faults}
    disks = tuple(disk for i, disk in enumerate(spec.disks) if f"disks/{i}" not in parts)
    nics = tuple(nic for i, nic in enumerate(spec.nics) if f"nics/{i}" not in parts)
    return replace(spec, disks=disks, nics=nics)


def _check_description(found: wire.Description, spec: VmSpec) -> None:
    """Raise ValueError for what the API would refuse, but the description's types allow."""
    msgspec.convert(msgspec.to_builtins(spec), VmSpec)
    msgspec.convert([port.network for port in found.ports], list[Name])
    names = msgspec.convert([volume.name for volume in found.volumes], list[Name])
    disks = {volume.disk for volume in found.volumes} & {disk.name for disk in spec.disks}
    if not len(names) == len(set(names)) == len(disks):
        raise ValueError("its volumes are not its disks")
    for address in filter(None, (a for p in found.ports for a in (p.address, p.gateway))):
        ipaddress.ip_interface(address)
    msgspec.convert([port.virtual_ips for port in found.ports], list[VirtualIps])
    for address in (*found.addresses, *(ip for port in found.ports for ip in port.virtual_ips)):
        ipaddress.ip_address(address)
    places = found.nic_places
    numbers = (*places.gaps, *places.added, *places.ports, *places.ports.values())
    if len(numbers) > PLACES_MAX or not all(0 <= number < PLACES_MAX for number in numbers):
        raise ValueError("its NICs have no valid PCI addresses")
    if len(pack(found.seed)) > SEED_BYTES_MAX:
        raise ValueError("its cloud-init data is too large")
    if not _is_plain(replace(found, spec=spec, seed=None, obstacles=(), stays=())):
        raise ValueError("it has a control character, or a setting that this release lacks")


def _is_plain(value: object) -> bool:
    """Patterns accept a final newline, and open enums any value."""
    if isinstance(value, OpenEnum):
        return value.name != "UNKNOWN"
    if isinstance(value, Struct | dict):
        value = astuple(value) if isinstance(value, Struct) else tuple(value.items())
    if isinstance(value, tuple):
        return all(map(_is_plain, value))
    return not isinstance(value, str) or all(character >= " " for character in value)
