"""Turns a VM of an import source into a VM here, and says what changes on the way."""

from __future__ import annotations

import ipaddress
import re
import shlex
from collections.abc import Iterator

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.shared_objects import usable
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, has_level
from controlplane.features.imports.commands.status import holder_of_uuid
from controlplane.features.imports.schemas import PartView
from controlplane.features.imports.services.firmware import TPM_NOTE, FirmwarePlan, plan_firmware
from controlplane.features.imports.services.limits import limit_faults
from controlplane.services.schemas.requests import NewVm
from controlplane.services.spec.hardware import UNSEEN_BY_UEFI
from controlplane.services.spec.validation import new_vm_faults
from controlplane.services.spec.vm_copies import NO_FAULTS
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError
from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.messages.source_vms import BARE_DISK, LINK_LOSS, FoundNic, FoundVm, Loss
from shared.model import NICS_MAX, BootSpec, DiskSpec, NicSpec, VmSpec
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from shared.parts.import_sources import DiskToCopy
from shared.parts.spec_parts import Firmware
from shared.records.flavors import Flavor
from shared.records.imports import Blueprint, Choices
from shared.records.networks import Network
from shared.text.units import GIB, KIB

NAME_MAX = 63
# Stands in for a network until a person names one.
_NO_NETWORK = "none"
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# These sit on ports of their own, from the first on, and Linux names them after those.
_ON_PORTS = (NicModel.VIRTIO_NET, NicModel.E1000E)
_VIRTIO_BUSES = (DiskBus.VIRTIO_BLK, DiskBus.VIRTIO_SCSI)
_FINALIZE = "finalize the upgrade before the start (novacron cluster finalize-upgrade)"
_SATA_FOR_WINDOWS = (
    "If Windows stops with INACCESSIBLE_BOOT_DEVICE, start it once in safe mode, which loads that "
    "driver"
)
_SATA_FOR_LINUX = (
    "Debian and Ubuntu have the driver; RHEL and its rebuilds may not find their disk: boot their "
    "rescue entry once, and run dracut -f --regenerate-all"
)
_NO_NICS = Loss(
    what="its NICs, which a disk image does not describe",
    means="the VM has no network: add each NIC with its old MAC (--nic NETWORK,mac=MAC)",
)
_NEW_CARDS = Loss(
    what="the guest's settings for the NICs that you add",
    means=(
        "the guest detects new NICs: on Linux, match the network settings by MAC address first; on "
        "Windows, set static addresses again at the console"
    ),
)


class ImportOptions(Struct, frozen=True, kw_only=True):
    """What people have said of a VM here. ``networks`` gives the one here for each one there.

    ``ambiguous`` networks there do not stand for the one of the same name here: a person chooses.
    """

    name: str
    tenant: str
    pool: str
    networks: dict[str, str]
    choices: Choices
    ambiguous: frozenset[str] = frozenset()


class Translation(Struct, frozen=True, kw_only=True):
    """With ``faults``, the ``blueprint`` is missing or must not be used.

    ``networks`` has the network here for each of the VM's networks there that has one.
    """

    blueprint: Blueprint | None = None
    networks: dict[str, str] = {}
    notes: tuple[str, ...] = ()
    parts: tuple[PartView, ...] = ()
    losses: tuple[Loss, ...] = ()
    faults: tuple[FieldError, ...] = ()


def name_here(old_name: str) -> str:
    """Return the nearest name that a VM can have here."""
    return re.sub(r"[^a-z0-9.]+", "-", old_name.lower())[:NAME_MAX].strip(".-") or "imported"


def translate(state: ClusterState, found: FoundVm, options: ImportOptions) -> Translation:
    """Return the translated VM with every error in the source VM and in the options."""
    faults = [FieldError("/vm", obstacle.code, obstacle.message) for obstacle in found.obstacles]
    if not found.disks:
        none = FieldError("/vm", "no_disks", "it has no disk that could be copied")
        return Translation(losses=found.losses, faults=tuple(faults or (none,)))
    draft = _Draft(state, found, options, faults)
    firmware = plan_firmware(
        found,
        options.choices.firmware or found.firmware,
        is_finalized=has_level(state, TOPOLOGY_LEVEL),
    )
    spec = draft.spec(firmware)
    if exceeded := tuple(limit_faults(found, spec)):
        return Translation(losses=found.losses, faults=(*faults, *exceeded))
    try:
        spec = msgspec.convert(msgspec.to_builtins(spec), VmSpec)
    except msgspec.ValidationError as error:
        faults.append(
            FieldError("/vm", "not_allowed", f"its configuration is not supported: {error}")
        )
        return Translation(losses=found.losses, faults=tuple(faults))
    blueprint = Blueprint(
        spec=spec,
        disks=tuple(
            DiskToCopy(name=here.name, ref=there.ref, size_bytes=here.size_gib * GIB)
            for here, there in zip(spec.disks, found.disks, strict=True)
        ),
        uuid=_uuid(found.uuid),
        uefi_variables=firmware.uefi_variables,
    )
    faults += conflicts(
        state, options.name, options.tenant, blueprint, draft.unmapped, len(found.nics)
    )
    return Translation(
        blueprint=blueprint,
        networks=draft.networks,
        notes=(*_notes(found, options.choices), *(TPM_NOTE,) * firmware.tpm),
        parts=tuple(_parts(found, blueprint, draft.unmapped)),
        losses=(*_source_losses(found, spec), *draft.losses, *firmware.losses),
        faults=tuple(dict.fromkeys(faults)),
    )


def conflicts(
    state: ClusterState,
    name: str,
    tenant: str,
    blueprint: Blueprint,
    unmapped: tuple[int, ...] = (),
    first_added: int = NICS_MAX,
) -> Iterator[FieldError]:
    """Yield what the cluster lacks for a VM, and what another VM has of it already.

    The NICs from ``first_added`` on are those of ``Choices.nics``.
    """
    if state.vm_id_by_name(tenant, name) is not None:
        message = f"a VM {name!r} already exists: copy this one under another name (--name)"
        yield FieldError("/name", "duplicate", message)
    vms = (stored.record for stored in state.vms.values())
    if holder := holder_of_uuid(vms, blueprint.uuid):
        message = (
            f"VM {holder.name!r} already has the same UUID: delete that VM, or change the UUID at "
            "the source"
        )
        yield FieldError("/vm", "duplicate", message)
    known = {f"/spec/nics/{index}/network" for index in unmapped}
    for fault in new_vm_faults(state, tenant, NewVm(name=name, spec=blueprint.spec)):
        if fault.code not in NO_FAULTS and fault.pointer not in known:
            yield _of_request(fault, first_added)


class _Draft:
    """Builds the spec, and gathers its faults and losses. ``unmapped``: NICs without a network."""

    def __init__(
        self, state: ClusterState, found: FoundVm, options: ImportOptions, faults: list[FieldError]
    ) -> None:
        self._state = state
        self._found = found
        self._options = options
        self._faults = faults
        self._addresses = list(options.choices.addresses or ())
        self.losses: list[Loss] = []
        self.networks: dict[str, str] = {}
        self.unmapped: tuple[int, ...] = ()

    def spec(self, plan: FirmwarePlan) -> VmSpec:
        found, choices = self._found, self._options.choices
        firmware = choices.firmware or found.firmware
        vcpus, memory_mib = self._size()
        windows = found.windows if choices.windows is None else choices.windows
        hardware = HardwareSpec(
            disk_bus=choices.disk_bus or self._disk_bus(firmware, windows=windows),
            nic_model=choices.nic_model or self._nic_model(),
            windows=windows,
            tpm=plan.tpm,
            boot_all_disks=self._boots_all_disks(),
        )
        disks = tuple(
            DiskSpec(
                name=f"disk{number}" if number else "root",
                size_gib=max(1, -(-disk.size_bytes // GIB)),
                pool=self._options.pool,
            )
            for number, disk in enumerate(found.disks)
        )
        nics = tuple(self._nic(number, nic) for number, nic in enumerate(found.nics))
        self.losses += _renamed(found.nics, nics, hardware.nic_model)
        nics += self._added_nics()
        nics = tuple(replace(nic, groups=choices.groups or ()) for nic in nics)
        for address in self._addresses * (not self.unmapped):
            message = f"{address} is not in the subnet of any of its target networks"
            self._faults.append(FieldError("/choices/addresses", "not_allowed", message))
        return VmSpec(
            vcpus=vcpus,
            sockets=self._sockets(vcpus),
            memory_mib=memory_mib,
            boot=BootSpec(firmware=firmware, secure_boot=plan.secure_boot),
            disks=disks,
            nics=nics,
            hardware=hardware,
        )

    def _sockets(self, vcpus: int) -> int | None:
        """Return the sockets that it had if the vCPUs divide among them, and else one."""
        had = self._found.sockets
        sockets = had if had and vcpus % had == 0 else 1
        if has_level(self._state, TOPOLOGY_LEVEL):
            # None is the same hardware, and fits any later number of vCPUs.
            return None if 1 < sockets == vcpus else sockets
        if sockets < vcpus:
            means = f"each vCPU is a socket, and Windows 10 and 11 use at most two: {_FINALIZE}"
            self.losses.append(Loss(what="its CPU topology", means=means))
        return None

    def _boots_all_disks(self) -> bool:
        """A boot loader may need several disks, and firmware sees only those with a boot order."""
        chosen, has_several = self._options.choices.boot_all_disks, len(self._found.disks) > 1
        if has_level(self._state, TOPOLOGY_LEVEL):
            return has_several if chosen is None else chosen
        if has_several:
            means = f"a boot loader that needs more than the first disk fails: {_FINALIZE}"
            self.losses.append(Loss(what="the boot order of its other disks", means=means))
        return False

    def _size(self) -> tuple[int, int]:
        found, wanted = self._found, self._options.choices.flavor
        if wanted is None and found.vcpus and found.memory_mib:
            return found.vcpus, found.memory_mib
        flavor = usable(self._state, Flavor, wanted or "", self._options.tenant)
        if flavor is not None:
            return flavor.vcpus, flavor.memory_mib
        if wanted is not None:
            message = f"there is no flavor {wanted!r}: see novacron flavor ls"
            self._faults.append(FieldError("/choices/flavor", "not_found", message))
        elif not found.obstacles:
            message = "its CPU count and memory size are unknown: specify --flavor"
            self._faults.append(FieldError("/choices/flavor", "missing", message))
        return found.vcpus or 1, found.memory_mib or KIB

    def _disk_bus(self, firmware: Firmware, *, windows: bool) -> DiskBus:
        first, *others = self._found.disks
        bus = first.bus
        if firmware is Firmware.UEFI and bus in UNSEEN_BY_UEFI:
            remedy = _SATA_FOR_WINDOWS if windows else _SATA_FOR_LINUX
            means = (
                f"NovaCron's UEFI firmware cannot boot from it, so the disks are on SATA. {remedy}"
            )
            self.losses.append(Loss(what=f"controller {first.controller}", means=means))
            bus = DiskBus.SATA
        if unlike := [disk.ref for disk in others if disk.bus is not first.bus]:
            means = f"all disks are on {bus}: the guest has to find them by UUID or label"
            self.losses.append(Loss(what=f"the controller of {', '.join(unlike)}", means=means))
        return bus

    def _nic_model(self) -> NicModel:
        nics = self._found.nics
        if unlike := [nic.mac for nic in nics if nic.model is not nics[0].model]:
            means = f"all NICs are {nics[0].model}; Windows detects them as new devices"
            self.losses.append(Loss(what=f"the model of NIC {', '.join(unlike)}", means=means))
        if nics:
            return nics[0].model
        # Windows has a driver for Intel's card, but none for virtio unless it boots from that.
        may_lack_virtio = self._found.disks[0].bus not in _VIRTIO_BUSES
        is_intel = may_lack_virtio and self._options.choices.nics
        return NicModel.E1000E if is_intel else NicModel.VIRTIO_NET

    def _nic(self, number: int, nic: FoundNic) -> NicSpec:
        name = self._options.networks.get(nic.network) or self._same_network(nic.network)
        if name is None:
            self.unmapped += (number,)
            message = (
                f"map the source network {nic.network!r}: --network "
                f"{shlex.quote(f'{nic.network}=NAME')}"
            )
            self._faults.append(FieldError("/networks", "missing", message))
        else:
            self.networks[nic.network] = name
        address = self._address_in(name or "")
        return NicSpec(
            network=name or _NO_NETWORK,
            mac=nic.mac or None,
            address=address,
            slot=nic.slot,
            link=nic.link if has_level(self._state, REVIEW_LEVEL) else "up",
        )

    def _added_nics(self) -> tuple[NicSpec, ...]:
        added = self._options.choices.nics or ()
        if added or self._found.kind == BARE_DISK:
            self.losses.append(_NEW_CARDS if added else _NO_NICS)
        return tuple(
            NicSpec(network=nic.network, mac=nic.mac, address=self._address_in(nic.network))
            for nic in added
        )

    def _same_network(self, there: str) -> str | None:
        """Return the network of the same name: the same bridge may well be another wire."""
        network = usable(self._state, Network, there, self._options.tenant)
        return None if network is None or there in self._options.ambiguous else network.name

    def _address_in(self, name: str) -> str | None:
        """Take the address that the guest has in a network."""
        network = usable(self._state, Network, name, self._options.tenant)
        if network is None or network.subnet is None:
            return None
        subnet = ipaddress.ip_network(network.subnet)
        address = next((each for each in self._addresses if _is_in(each, subnet)), None)
        if address is not None:
            self._addresses.remove(address)
        elif not network.nat and network.ovn is None:
            effect = (
                "blocks all other addresses"
                if network.guarded
                else "may assign the guest's address to another VM"
            )
            means = (
                f"network {network.name!r} assigns its own address to the NIC, and {effect}: "
                "specify the guest's address (--address)"
            )
            self.losses.append(Loss(what=f"its address in {network.name}", means=means))
        return address


def _source_losses(found: FoundVm, spec: VmSpec) -> Iterator[Loss]:
    """Yield the losses that the vault reports, except link states that the spec preserves."""
    for loss in found.losses:
        # A vault of 0.7 reports only the loss, and every link as up.
        if not loss.what.startswith(LINK_LOSS) or all(nic.link == "up" for nic in found.nics):
            yield loss
        elif all(nic.link == "up" for nic in spec.nics):
            yield replace(loss, means=f"{loss.means}: {_FINALIZE}")


def _notes(found: FoundVm, choices: Choices) -> Iterator[str]:
    """Yield what the plan has to assume, since the source does not tell."""
    guess = (
        "its {} is not specified, and was inferred from the partition table: {} (change it with {})"
    )
    if "firmware" in found.guessed and choices.firmware is None:
        yield guess.format("firmware", found.firmware.upper(), "--firmware")
    if "system" in found.guessed and choices.windows is None:
        option = "--hardware no-windows" if found.windows else "--hardware windows"
        yield guess.format("system", "Windows" if found.windows else "not Windows", option)
    if found.kind == BARE_DISK and len(found.disks) == 1:
        yield "it has only this disk: if the VM had more, add each of them with --disk"


def _is_in(address: str, subnet: ipaddress.IPv4Network | ipaddress.IPv6Network) -> bool:
    try:
        return ipaddress.ip_address(address) in subnet
    except ValueError:
        return False


def _uuid(text: str) -> str:
    """Return a UUID that libvirt takes; empty for any other text."""
    uuid = text.lower()
    is_varied = _UUID.fullmatch(uuid) and len(set(bytes.fromhex(uuid.replace("-", "")))) > 1
    return uuid if is_varied else ""


def _guest_names(nics: tuple[NicSpec, ...], model: NicModel) -> Iterator[str]:
    """Yield what Linux calls each NIC here; empty where that is hard to tell."""
    port = 0
    for nic in nics:
        port += nic.slot is None
        yield f"ens{nic.slot}" if nic.slot else f"enp{port}s0" * (model in _ON_PORTS)


def _renamed(
    there: tuple[FoundNic, ...], here: tuple[NicSpec, ...], model: NicModel
) -> Iterator[Loss]:
    for old, name in zip(there, _guest_names(here, model), strict=True):
        if old.guest_name and old.guest_name != name:
            means = (
                f"Linux names it {name or 'differently'} after the import: configure it by MAC "
                "address first"
            )
            yield Loss(what=f"the name {old.guest_name}", means=means)


def _parts(found: FoundVm, blueprint: Blueprint, unmapped: tuple[int, ...]) -> Iterator[PartView]:
    spec, hardware = blueprint.spec, blueprint.spec.hardware
    yield PartView(
        part="CPU",
        was=_listed(_cpus(found.vcpus, found.sockets) * bool(found.vcpus), found.cpu),
        becomes=f"{_cpus(spec.vcpus, spec.socket_count)}, the cluster's model",
    )
    was = f"{found.memory_mib} MiB" * bool(found.memory_mib)
    yield PartView(part="memory", was=_listed(was), becomes=f"{spec.memory_mib} MiB")
    variables = {b"": "", KNOWN_LOADERS: "entries for the usual boot loaders"}.get(
        blueprint.uefi_variables, "its own variables"
    )
    security = ("Secure Boot" * spec.boot.secure_boot, "its own TPM" * hardware.tpm)
    firmware = _listed(spec.boot.firmware, variables, *security, "for Windows" * hardware.windows)
    yield PartView(part="firmware", was=found.firmware.value, becomes=firmware)
    yield PartView(part="UUID", was=_listed(found.uuid), becomes=blueprint.uuid or "a new one")
    for old, disk in zip(found.disks, spec.disks, strict=True):
        yield PartView(
            part=f"disk {old.ref}",
            was=_listed(f"{old.size_bytes / GIB:.4g} GiB", old.controller, old.format, old.place),
            becomes=f"{disk.size_gib} GiB, {hardware.disk_bus}, {disk.name} in pool {disk.pool}",
        )
    names = _guest_names(spec.nics, hardware.nic_model)
    cards = (*found.nics, *(FoundNic(),) * (len(spec.nics) - len(found.nics)))
    for number, (card, nic, name) in enumerate(zip(cards, spec.nics, names, strict=True)):
        network = "no network yet" if number in unmapped else nic.network
        details = (*(f"group {group}" for group in nic.groups), "link down" * (nic.link == "down"))
        yield PartView(
            part=f"NIC {number + 1}",
            was=_listed(card.card, card.network, card.mac, card.guest_name),
            becomes=_listed(
                hardware.nic_model, network, nic.mac or "a new MAC", name, nic.address, *details
            ),
        )


def _cpus(vcpus: int, sockets: int) -> str:
    on = f" on {sockets} socket{'s' * (sockets > 1)}" if sockets and vcpus > 1 else ""
    return f"{vcpus} vCPUs{on}"


def _listed(*words: str | None) -> str:
    return ", ".join(filter(None, words)) or "unknown"


def _of_request(fault: FieldError, first_added: int) -> FieldError:
    """Return a fault of the spec as one of the request's field that changes it."""
    last = fault.pointer.rpartition("/")[2]
    pointer = {
        "name": "/name",
        "pool": "/pool",
        "network": "/networks",
        "address": "/choices/addresses",
        "disk_bus": "/choices/disk_bus",
        "nic_model": "/choices/nic_model",
        "firmware": "/choices/firmware",
    }.get(last, "/vm")
    nic = re.match(r"/spec/nics/([0-9]+)/(network|mac)", fault.pointer)
    if nic and int(nic[1]) >= first_added:
        pointer = f"/choices/nics/{int(nic[1]) - first_added}/{last}"
    if re.match(r"/spec/nics/[0-9]+/groups", fault.pointer):
        pointer = "/choices/groups"
    remedy = ": change the MAC of one of them" * (last == "mac" and fault.code == "duplicate")
    return FieldError(pointer, fault.code, fault.message + remedy)
