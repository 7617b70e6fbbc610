"""Describes a VM's spec as labelled values, for existing VMs and for dry runs."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from controlplane.cli.core import output as out
from controlplane.cli.vm.expiry import expiry_words
from controlplane.cli.vm.hardware import hardware_words
from controlplane.cli.vm.next_size import next_size_fields
from sdk.views.plan import PlannedSpec
from sdk.views.vm import (
    BootSpec,
    DeviceSpec,
    DiskSpec,
    GroupRule,
    GrowthLimits,
    NicSpec,
    NicStatusView,
    NodeRule,
    Toleration,
    VmView,
)
from shared.parts import node_rules
from shared.parts.node_rules import LabelOperator, selector
from shared.parts.spec_parts import DEVICE

LEAVING = "removed and disconnected; goes at the next stop, unless the guest releases it earlier"


def spec_fields(seen: VmView | PlannedSpec, on_node_loss: str = "") -> list[tuple[str, str]]:
    """Return labelled values for a spec, its flavor and its labels.

    ``on_node_loss`` is what would happen then; a replica before 0.7 does not tell.
    """
    spec = seen.spec
    # The status also has the assigned addresses; releases before 0.5 do not send it.
    nics = (seen.status.nics if isinstance(seen, VmView) else ()) or spec.nics
    at_most = ", at the maximum size" if spec.max_vcpus else ""
    encrypted = seen.status.encrypted_disks if isinstance(seen, VmView) else ()
    disks = (_disk(disk, is_encrypted=disk.name in encrypted) for disk in spec.disks)
    return [
        ("Size", f"{spec.vcpus} vCPUs, {out.mebibytes(spec.memory_mib)}"),
        *next_size_fields(seen.next_size if isinstance(seen, VmView) else None),
        *_live_fields(seen),
        ("Flavor", seen.flavor or out.NOTHING),
        *([("VM group", seen.vm_group)] if isinstance(seen, VmView) and seen.vm_group else []),
        *([("Expiry", expiry_words(seen))] if isinstance(seen, VmView) and seen.expiry else []),
        ("Boot", _boot(spec.boot)),
        *_secure_boot_fields(seen),
        *([] if spec.container else [("Command line", spec.boot.cmdline or out.NOTHING)]),
        ("Disks", "\n".join(disks) or out.NOTHING),
        ("CDs", ", ".join(cdrom.image or "(empty)" for cdrom in spec.cdroms) or out.NOTHING),
        ("NICs", "\n".join(map(_nic, nics, spec.nics)) or out.NOTHING),
        ("Hardware", hardware_words(spec.hardware)),
        ("Watchdog", spec.guest.watchdog or out.NOTHING),
        ("On node loss", on_node_loss or _after_loss(seen)),
        ("Hot plug", f"{spec.hot_plug_ports} ports for more disks and NICs"),
        ("CPU", _cpu(spec.cpu)),
        ("Sockets", _sockets(spec.max_vcpus or spec.vcpus, spec.sockets) + at_most),
        ("Huge pages", f"{spec.hugepages_mib} MiB" if spec.hugepages_mib else out.NOTHING),
        ("Devices", ", ".join(map(_device, spec.devices)) or out.NOTHING),
        ("Labels", out.labels(seen.labels)),
        ("Node labels", out.labels(spec.placement.node_labels)),
        ("Node rules", ", ".join(map(_node_rule, spec.placement.node_rules)) or out.NOTHING),
        ("Tolerates", ", ".join(map(_toleration, spec.placement.tolerations)) or out.NOTHING),
        ("Affinity", _rules(spec.placement.affinity)),
        ("Anti-affinity", _rules(spec.placement.anti_affinity)),
        ("Policy", spec.placement.policy or "tenant or cluster default"),
        ("Rebalancing", "allowed" if spec.migration.rebalance else "excluded"),
    ]


def has_other_maximum(vm: VmView) -> bool:
    """Return whether a VM's guest was started with other maximum sizes than its spec has."""
    wanted = GrowthLimits(vcpus=vm.spec.max_vcpus, memory_mib=vm.spec.max_memory_mib)
    has_guest = vm.status.phase in ("Running", "Paused")
    return has_guest and wanted != (vm.status.growth_limits or GrowthLimits())


def _live_fields(seen: VmView | PlannedSpec) -> Iterator[tuple[str, str]]:
    spec = seen.spec
    maximum = _maximum(spec.max_vcpus, spec.max_memory_mib)
    if isinstance(seen, VmView) and has_other_maximum(seen):
        now = seen.status.growth_limits or GrowthLimits()
        before = _maximum(now.vcpus, now.memory_mib) or "none"
        maximum = f"{maximum or 'none'} from the next start; until then {before}"
    if maximum:
        yield "Maximum size", maximum
    if spec.cpu_limit:
        yield "CPU limit", f"{spec.cpu_limit:g} CPU{'' if spec.cpu_limit == 1 else 's'}"
    if spec.ha.start_delay_s:
        delay = f"lower priorities wait up to {spec.ha.start_delay_s} s"
        yield "Start order", f"priority {spec.ha.priority}; {delay}"
    if isinstance(seen, VmView) and seen.live_change:
        yield "Live change", f"in progress (novacron op wait {seen.live_change})"


def _maximum(vcpus: int | None, memory_mib: int | None) -> str:
    sizes = (vcpus and f"{vcpus} vCPUs", memory_mib and out.mebibytes(memory_mib))
    return ", ".join(size for size in sizes if size)


def _secure_boot_fields(seen: VmView | PlannedSpec) -> list[tuple[str, str]]:
    if not isinstance(seen, VmView):
        return [("Secure Boot", "on")] if seen.spec.boot.secure_boot else []
    if not seen.status.secure_boot:
        return []
    state = seen.status.secure_boot
    if state == "off":
        state += f" in its UEFI variables (novacron vm set {seen.name} --secure-boot)"
    return [("Secure Boot", state)]


def _sockets(vcpus: int, sockets: int | None) -> str:
    if sockets is None:
        return f"{vcpus}, one for each vCPU"
    count = math.gcd(vcpus, sockets)
    cores = "1 core" if vcpus == count else f"{vcpus // count} cores"
    return f"1, with {cores}" if count == 1 else f"{count}, with {cores} each"


def _after_loss(seen: VmView | PlannedSpec) -> str:
    if isinstance(seen, VmView) and seen.adoption is not None:
        return "wait: only its node has the definition of an adopted VM"
    choice = seen.spec.ha.on_node_loss
    return (
        "restart, if another node has its disks" if choice == "restart" else choice or out.NOTHING
    )


def _boot(boot: BootSpec) -> str:
    if boot.kernel is None:
        return f"{', then '.join(boot.order) or 'first disk'}, {boot.firmware.upper()}"
    return f"{boot.kernel}, {boot.initrd or 'no initrd'}"


def _disk(disk: DiskSpec, *, is_encrypted: bool) -> str:
    origin = "" if disk.source is None else f", from image {disk.source.image}"
    rates = ((disk.limits.iops, "IOPS"), (disk.limits.mib_per_s, "MiB/s"))
    limits = " and ".join(f"{rate} {unit}" for rate, unit in rates if rate)
    limited = f", limited to {limits}" if limits else ""
    encrypted = ", encrypted" if is_encrypted else ""
    return f"{disk.name}: {disk.size_gib} GiB in pool {disk.pool}{encrypted}{origin}{limited}"


def _nic(nic: NicSpec | NicStatusView, wanted: NicSpec) -> str:
    name = f"ens{wanted.slot}" if wanted.slot else ""
    # `vm show` has a field of its own for the groups.
    groups = (f"group {group}" for group in wanted.groups if nic is wanted)
    known = ", ".join(filter(None, (name, nic.address, nic.mac, *groups)))
    text = f"{nic.network} ({known})" if known else nic.network
    if isinstance(nic, NicStatusView) and nic.leaving:
        return f"{text}, {LEAVING}"
    text += "".join(f", virtual IP {address}" for address in wanted.virtual_ips)
    text += ", link down" if wanted.link == "down" else ""
    return text + (f", limited to {wanted.mbit_per_s} Mbit/s" if wanted.mbit_per_s else "")


def _node_rule(rule: NodeRule) -> str:
    operator = LabelOperator(rule.operator)
    return selector(node_rules.NodeRule(label=rule.label, operator=operator, values=rule.values))


def _toleration(toleration: Toleration) -> str:
    value = toleration.value
    return toleration.key if value is None else f"{toleration.key}={value}"


def _device(device: DeviceSpec) -> str:
    return f"{device.amount / DEVICE:g} {device.name}"


def _rules(rules: Sequence[GroupRule]) -> str:
    return ", ".join(map(_rule, rules)) or out.NOTHING


def _rule(rule: GroupRule) -> str:
    label = "" if rule.label is None else f"@{rule.label}"
    skew = "" if rule.max_skew is None else f"~{rule.max_skew}"
    return f"{rule.group}{label}{skew} ({'hard' if rule.hard else 'soft'})"


def _cpu(model: str | None) -> str:
    if model == "host-passthrough":
        return f"{model}: the VM can migrate only to nodes with the same CPU"
    return model or "cluster default"
