"""Implements `novacron node` with its sub-commands, and lists and describes nodes."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime

import click
import msgspec

from controlplane.cli.cluster.events import events_command
from controlplane.cli.cluster.top import top_command
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, decode, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import CliError, Unreachable
from controlplane.cli.core.invocation import (
    Invocation,
    for_each,
    label_option,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.listing import (
    label_query,
    search_option,
    search_query,
    show_command,
    watch_list,
)
from controlplane.cli.core.output import Format, Table
from controlplane.cli.node import join as node_join
from controlplane.cli.node import off as node_off
from controlplane.cli.node.drain import drain
from controlplane.cli.node.fence import fence
from controlplane.cli.node.hardware import accept_fault, hardware
from controlplane.cli.node.ksm import ksm_fields
from controlplane.cli.node.power import fencing_detail, fencing_word, power
from controlplane.cli.node.remove import remove
from controlplane.cli.node.taint import shown, taint, untaint
from controlplane.cli.node.watchdog import await_disarmed, watchdog, watchdog_detail
from controlplane.cli.vm.adoption import adopt, release_node
from sdk.views.node import (
    DeviceFacts,
    Inventory,
    MachineIdentity,
    NodeOff,
    NodeRow,
    NodeView,
    PowerDeviceView,
    PowerView,
    WatchdogView,
)

_NO_INVENTORY = Inventory()


@click.group()
def node() -> None:
    """Add, drain and inspect the nodes that run VMs. Refer to a node by name or ID."""


@node.command("ls")
@label_option
@search_option
@output_option
@watch_options
@pass_invocation
def list_nodes(
    invocation: Invocation,
    labels: tuple[tuple[str, str], ...],
    search: str | None,
    form: str | None,
    watch: bool,
    interval: float,
) -> None:
    """List nodes."""
    watch_list(
        invocation,
        form,
        "nodes",
        (*label_query(labels), *search_query(invocation, search)),
        NodeView,
        _node_table,
        watch=watch,
        interval_s=interval,
        from_row=_short_node if invocation.every_cell else _node_of_row,
    )


@node.command()
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True)
@click.option("--reason", default="", help="Reason to record.")
@click.option(
    "--hands-off",
    is_flag=True,
    help="Also never fence them while they are unreachable, such as during repairs. "
    "Waits until their watchdogs are disarmed.",
)
@click.option("--allow-fencing", is_flag=True, help="End --hands-off, and keep the cordon.")
@output_option
@pass_invocation
def cordon(
    invocation: Invocation,
    nodes: tuple[str, ...],
    reason: str,
    hands_off: bool,
    allow_fencing: bool,
    form: str | None,
) -> None:
    """Cordon nodes: place no new VMs on them. Existing VMs stay."""
    body: dict[str, object] = {"reason": reason}
    if hands_off:  # replicas of 0.4 do not know the field
        body["hands_off"] = True
    if allow_fencing:
        body["allow_fencing"] = True
    _mark(invocation, nodes, "cordon", body, form)


@example("End the maintenance", "n1")
@node.command()
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True)
@click.option("--no-wait", is_flag=True, help="Do not wait for the health check after an update.")
@output_option
@pass_invocation
def uncordon(
    invocation: Invocation, nodes: tuple[str, ...], no_wait: bool, form: str | None
) -> None:
    """Uncordon nodes: allow new VMs on them again.

    In a rolling update, this says that a node is updated. It is uncordoned once it is healthy.
    """
    _mark(invocation, nodes, "uncordon", {}, form, waits=not no_wait)


node.add_command(taint)
node.add_command(untaint)
node.add_command(hardware)
node.add_command(accept_fault)
node.add_command(drain)
node.add_command(power)
node.add_command(watchdog)
node.add_command(fence)
node.add_command(adopt)
node.add_command(release_node)
node.add_command(remove)
for each in (*node_join.COMMANDS, *node_off.COMMANDS):
    node.add_command(each)


def _mark(
    invocation: Invocation,
    nodes: tuple[str, ...],
    action: str,
    body: dict[str, object],
    form: str | None,
    *,
    waits: bool = False,
) -> None:
    output = invocation.output(form)

    def mark(name: str) -> None:
        answer = invocation.client.post(path_of("nodes", name, "actions", action), body)
        if "hands_off" in body and (seen := answer.decode(NodeView)).watchdog is not None:
            await_disarmed(invocation, (seen.name,))
        if waits and _is_returning(answer.decode(NodeView)):
            answer = _await_return(invocation, answer)
        if output.form is Format.JSON:
            output.json(answer.body)
        else:
            seen = answer.decode(NodeView)
            changed, result = seen.name or name, f"{action}ed"
            if action == "uncordon" and _is_returning(seen):
                result = "is uncordoned once it is healthy"
            elif action == "uncordon" and seen.cordoned:
                result = out.printable(f"has returned, and stays {_cordon(seen)}")
            output.line(changed if output.form is Format.NAME else f"{changed} {result}")

    for_each(nodes, mark)


def _is_returning(seen: NodeView) -> bool:
    return seen.maintenance is not None and seen.maintenance.stage in ("returning", "verifying")


def _await_return(invocation: Invocation, answer: Response) -> Response:
    """Wait for the health check of a node in a rolling update. Raises CliError if it fails."""
    told = ""
    while (mark := (seen := answer.decode(NodeView)).maintenance) is not None:
        if mark.stage == "failed":
            accept = f"novacron node uncordon {seen.name} again, to accept it as it is"
            hint = f"repair it, then novacron cluster roll --resume {mark.run}; or {accept}"
            raise CliError(f"{seen.name} stays cordoned: {mark.detail}", hint)
        text = f"{seen.name}: waiting until it is healthy"
        if told != (told := f"{text} ({mark.detail})" if mark.detail else text):
            invocation.terminal.tell(out.printable(told))
        invocation.terminal.sleep(1)
        with suppress(Unreachable):
            answer = invocation.client.get(path_of("nodes", seen.id))
    return answer


def _node_table(nodes: Sequence[NodeView], now: datetime) -> Table:
    has_taints = any(each.taints for each in nodes)
    return Table(
        (
            *("NAME", "STATE", "SINCE", "VMS", "VCPU", "MEMORY", "VIRT", "ADDRESS"),
            *("FENCING", *(("TAINTS",) if has_taints else ()), "AGE"),
        ),
        tuple(
            (
                each.name,
                _state(each),
                out.age(each.state_since, now),
                str(each.allocated.vms),
                f"{each.allocated.vcpus:g}/{inventory.cpus}",
                f"{out.mebibytes(each.allocated.memory_mib)}/{out.mebibytes(inventory.memory_mib)}",
                inventory.virtualization or out.NOTHING,
                each.address or out.NOTHING,
                _fencing_word(each),
                *((shown(each.taints),) if has_taints else ()),
                out.age(each.created_at, now),
            )
            for each in nodes
            for inventory in (each.inventory or _NO_INVENTORY,)
        ),
    )


def _node_of_row(item: msgspec.Raw) -> NodeView | None:
    """Return a node as far as a table shows it; None if it has to name replicas with faults."""
    return None if decode(item, NodeRow).power_faults else _short_node(item)


def _short_node(item: msgspec.Raw) -> NodeView:
    row = decode(item, NodeRow)
    size = row.machine
    device = PowerDeviceView(says_on=row.power_says_on)
    return NodeView(
        id=row.id,
        name=row.name,
        created_at=row.created_at,
        state=row.state,
        state_since=row.state_since,
        cordoned=row.cordoned,
        taints=row.taints,
        address=row.address,
        faults=row.faults,
        needs_reboot=row.needs_reboot,
        maintenance=row.maintenance,
        inventory=None
        if size is None
        else Inventory(
            cpus=size.cpus, memory_mib=size.memory_mib, virtualization=row.virtualization
        ),
        off=None if row.off_at is None else NodeOff(at=row.off_at),
        power=PowerView(devices=(device,)) if row.has_power else None,
        watchdog=None if row.watchdog is None else WatchdogView(state=row.watchdog),
        allocated=row.allocated,
    )


def _fencing_word(each: NodeView) -> str:
    by_power = fencing_word(each.power)
    if each.watchdog is None or (state := each.watchdog.state) == "disabled":
        return by_power
    word = "watchdog" if state == "armed" else state
    if each.power is None:
        return word
    return f"{'power' if by_power == 'yes' else f'power: {by_power}'}, {word}"


def _fencing_fields(seen: NodeView) -> list[tuple[str, str]]:
    by_power = [("Can be fenced", fencing_detail(seen.power))]
    if (own := seen.watchdog) is None:
        return by_power
    if own.enabled and seen.power is None:
        by_power = [("Can be fenced", "yes, by watchdog" if own.state == "armed" else "not now")]
    elif own.enabled:
        by_power = [("By power devices", fencing_detail(seen.power))]
    return [*by_power, ("Watchdog", watchdog_detail(own))]


def _fault(kind: str) -> str:
    return "libvirt unreachable" if kind == "libvirt_silent" else "cannot start guests"


def _state(each: NodeView) -> str:
    faults = [_fault(fault.kind) for fault in each.faults] if each.state == "ready" else []
    if (mark := each.maintenance) is not None and mark.is_evacuated and mark.stage != "failed":
        return "updating" if mark.stage == "updating" else f"updating ({mark.stage})"
    flags = {
        "cordoned": each.cordoned,
        f"update {mark and mark.stage}": mark is not None,
        "needs reboot": each.needs_reboot,
    }
    return ", ".join((_power(each), *faults, *(flag for flag, is_set in flags.items() if is_set)))


def _power(each: NodeView) -> str:
    """Return the node's state, where an unreachable node that is proven off is "off"."""
    return each.state.replace("silent", "unreachable") if each.off is None else "off"


def _node_fields(seen: NodeView, now: datetime) -> list[tuple[str, str]]:
    has = seen.inventory or _NO_INVENTORY
    allocated = seen.allocated
    hugepages = [f"{p.size_mib} MiB: {p.free} of {p.total} free" for p in has.hugepages]
    devices = [line for device in has.devices for line in _device(device)]
    pools = [f"{p.name}: {p.free_gib:.1f} of {p.capacity_gib:.1f} GiB free" for p in has.pools]
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("State", f"{_power(seen)}, for {out.age(seen.state_since, now)}"),
        *([] if seen.left_at is None else [("Agent", f"stopped at {out.stamp(seen.left_at)}")]),
        *_hold(seen),
        *(
            ("Unschedulable", f"{fault.why}, since {out.stamp(fault.since)}")
            for fault in seen.faults
        ),
        ("Cordoned", _cordon(seen)),
        *([("Cordoned by", seen.cordoned_by)] if seen.cordoned_by else []),
        *_update_fields(seen),
        ("Taints", shown(seen.taints)),
        *([("Failing parts", ", ".join(seen.failing_parts))] if seen.failing_parts else []),
        *_fencing_fields(seen),
        *_since_restore(seen),
        ("Address", seen.address or out.NOTHING),
        *_address_fields(seen, has),
        ("VMs", str(allocated.vms)),
        ("CPUs", f"{has.cpus}, {allocated.vcpus:g} vCPUs allocated"),
        (
            "Memory",
            f"{out.mebibytes(has.memory_mib)}, {out.mebibytes(allocated.memory_mib)} allocated",
        ),
        *_foreign_domains(seen.foreign_domains, has),
        ("Huge pages", "\n".join(hugepages) or out.NOTHING),
        ("CPU model", has.cpu.model or out.NOTHING),
        ("Virtualization", _virtualization(has)),
        ("Can limit", _limits(has)),
        ("Pools", "\n".join(pools) or out.NOTHING),
        ("Devices", "\n".join(devices) or out.NOTHING),
        ("Networks", ", ".join(has.networks) or out.NOTHING),
        *_overlay_networks(seen, has),
        ("Artefacts", ", ".join(has.artefacts) or out.NOTHING),
        ("Versions", ", ".join(f"{k} {v}" for k, v in has.versions.items()) or out.NOTHING),
        ("Labels", out.labels(seen.labels)),
        ("Boot id", seen.boot_id or out.NOTHING),
        *_machines(seen),
        ("Created", f"{out.stamp(seen.created_at)} ({out.age(seen.created_at, now)} ago)"),
    ]


def _address_fields(seen: NodeView, has: Inventory) -> list[tuple[str, str]]:
    migration = "" if has.migration is None else has.migration.network_address
    others = [
        a for a in (*has.addresses, *has.ipv6_addresses) if a not in (seen.address, migration)
    ]
    fields = (("Migration address", migration), ("Other addresses", "\n".join(others)))
    return [(name, value) for name, value in fields if value]


def _update_fields(seen: NodeView) -> list[tuple[str, str]]:
    fields = [("Needs reboot", "yes")] if seen.needs_reboot else []
    if (mark := seen.maintenance) is not None:
        stage = f"{mark.stage} since {out.stamp(mark.since)}"
        lines = (stage, mark.detail, f"see novacron cluster roll --show {mark.run}")
        fields.append(("Update", "\n".join(filter(None, lines))))
    return fields


def _machines(seen: NodeView) -> list[tuple[str, str]]:
    """Return the node's hardware identity, and the last other machine with its certificate."""
    rows = [] if seen.machine is None else [("Hardware identity", _identity(seen.machine))]
    if (other := seen.other_machine) is not None:
        lines = [
            f"{other.address} used this node's certificate, last at {out.stamp(other.seen_at)}",
            f"running VMs: {other.running_guests}",
            *([] if other.identity is None else [_identity(other.identity)]),
        ]
        rows.append(("Other machine", "\n".join(lines)))
    return rows


def _identity(machine: MachineIdentity) -> str:
    return (
        f"firmware UUID: {machine.firmware_uuid or out.NOTHING}\n"
        f"permanent MACs: {', '.join(machine.macs) or out.NOTHING}"
    )


def _overlay_networks(seen: NodeView, has: Inventory) -> list[tuple[str, str]]:
    if has.ovn is None or seen.ovn is None:
        return []
    lines = [
        f"OVN {has.ovn.release}, tunnels at {has.ovn.address}, MTU {has.ovn.mtu}",
        f"VMs in them: {seen.ovn.vms}",
        has.ovn.fault,
        *(
            f"uplink {uplink.name}: {uplink.fault or f'bridge {uplink.bridge}, MTU {uplink.mtu}'}"
            for uplink in has.ovn.uplinks
        ),
    ]
    if seen.ovn.behind_since is not None:
        lines.append(f"has applied no changes since {out.stamp(seen.ovn.behind_since)}")
    return [("Overlay networks", "\n".join(filter(None, lines)))]


def _device(device: DeviceFacts) -> tuple[str, ...]:
    """Return how many devices VMs can have, and why they cannot have the others."""
    return (
        f"{device.name}: {device.count} for VMs",
        *(f"unavailable: {fault}" for fault in device.faults),
    )


def _limits(has: Inventory) -> str:
    kinds = {"CPU time": has.limits_cpu, "NIC rates": has.limits_nics}
    return ", ".join(kind for kind, is_enforced in kinds.items() if is_enforced) or out.NOTHING


def _virtualization(has: Inventory) -> str:
    kind = has.virtualization or out.NOTHING
    return kind if has.kvm is None else f"{kind}: {has.kvm.detail}"


def _foreign_domains(names: Sequence[str], has: Inventory) -> list[tuple[str, str]]:
    """Return the libvirt domains that are not VMs of NovaCron, with their vCPUs and memory."""
    loads = {load.name: load for load in has.foreign_loads}
    lines = [
        f"{name}: {load.vcpus} vCPUs, {out.mebibytes(load.memory_mib)}"
        if (load := loads.get(name)) is not None
        else name
        for name in names
    ]
    return [("Unmanaged domains", "\n".join(lines))] if lines else []


def _since_restore(seen: NodeView) -> list[tuple[str, str]]:
    """Return what the node has or has not reported since the cluster was restored."""
    fields = []
    if seen.gone or seen.must_tell:
        state = "declared gone" if seen.gone else "has not reported its VMs yet"
        fields.append(("Restored", state))
    if seen.unrecorded_vms:
        fields.append(("Unrecorded", "\n".join(seen.unrecorded_vms)))
    return fields


def _cordon(seen: NodeView) -> str:
    if not seen.cordoned:
        return "no"
    state = "cordoned, fencing disabled" if seen.hands_off else "cordoned"
    return f"{state}: {seen.cordon_reason}" if seen.cordon_reason else state


def _hold(seen: NodeView) -> list[tuple[str, str]]:
    """Return why an unreachable node is not fenced, or that its watchdog has reset it."""
    if seen.off is not None and seen.off.by_watchdog:
        return [("Fenced", f"reset by its watchdog, proven at {out.stamp(seen.off.at)}")]
    hold = seen.not_switched_off
    return [] if hold is None else [("Not fenced", hold.why)]


node.add_command(show_command("node", NodeView, _node_fields, more=ksm_fields))
node.add_command(events_command("node"))
node.add_command(top_command("node"))
