"""Checks nodes: whether they are connected, can be fenced, and run guests as others do. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial

from controlplane.commands.upgrade import FIRST_RELEASES, REVIEW_LEVEL
from controlplane.power.agents import name_of
from controlplane.power.answers import wrong_devices
from controlplane.services.checks.pools import pool_remedy
from controlplane.services.cluster.settings import SettingsView
from controlplane.services.issue import NAME, Issue, counted, minute, some
from controlplane.services.node.fencing import hold_on
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.state.cluster_state import ClusterState
from controlplane.telemetry.windows import Rates
from shared.derived.live_changes import has_open_attempt
from shared.derived.maintenance import is_under_update
from shared.derived.qemu_bugs import FIXED_RELEASES, loses_writes
from shared.derived.watchdogs import watchdog_standing
from shared.model import Node, NodeState
from shared.parts.cpu_models import QEMU64
from shared.parts.node_faults import NodeFaultKind
from shared.parts.node_power import WatchdogState
from shared.parts.virtualization import KVM, REMEDIES, KvmFinding
from shared.records.admission import Admission
from shared.version import release_of

# A node's agent renews its certificate with half of seven days left.
ADMISSION_WARNING = timedelta(days=2)
# Samples are ten seconds apart; with a clock that is more than a minute off, new certificates are
# not yet valid, and metrics get wrong times.
CLOCK_WARNING, CLOCK_FAILED = timedelta(seconds=30), timedelta(minutes=2)


def check_nodes(state: ClusterState, versions: Collection[str]) -> Iterator[Issue]:
    """Yield the problems of all nodes; ``versions`` are those of the replicas."""
    nodes = [stored.record for stored in state.nodes.values()]
    healthy = 0
    for node in nodes:
        if is_under_update(node) and not node.is_off:
            continue  # Its run reports on it.
        found = [*_connection(state, node), *_faults(state, node), *_guests(state, node, versions)]
        healthy += not found
        yield from found
        # In a single-node cluster, no VM could start elsewhere.
        if len(nodes) > 1 and node.state is NodeState.READY:
            yield from _fencing(node)
            yield from _hands_off(state, node)
        if len(nodes) > 1:
            yield from _copies(node)
            yield from _copy_path(node)
    yield from _migration_addresses(nodes)
    if healthy:
        detail = f"{healthy} of {len(nodes)} {'is' if healthy == 1 else 'are'} ready"
        yield Issue(
            code=FindingCode.NODES, name="nodes", detail=detail, verdict=FindingVerdict.WELL
        )


def _connection(state: ClusterState, node: Node) -> Iterator[Issue]:
    if node.state is NodeState.READY:
        return
    if node.off is not None:
        yield _issue(
            node,
            FindingCode.NODE_OFF,
            "is off",
            f"power it on again, or remove it permanently: novacron node rm --lost {NAME}",
            since=node.off.at,
        )
        return
    hold = hold_on(state, node)
    vms = len(state.vm_ids_on(node.id))
    own = (
        "" if node.left_at is None else "; it was expected to boot",
        f"; {counted(vms, 'VM')} there may still be running" if vms else "",
        "" if hold is None else f"; it is not fenced: {hold.why}",
    )
    yield _issue(
        node,
        FindingCode.NODE_SILENT,
        "is unreachable",
        f"run novacron-agent doctor and journalctl -u novacron-agent on {NAME}",
        own="".join(own),
        verdict=FindingVerdict.FAILED,
        since=node.state_since,
    )


def _faults(state: ClusterState, node: Node) -> Iterator[Issue]:
    """Yield why a connected node cannot run guests; an unreachable node's faults are stale."""
    for fault in node.faults if node.state is NodeState.READY else ():
        own, remedy = "", f"journalctl -u libvirtd -u novacron-agent on {NAME}"
        code = FindingCode.NODE_STARTS_NO_GUESTS
        if fault.kind is NodeFaultKind.LIBVIRT_SILENT:
            code = FindingCode.NODE_LIBVIRT_SILENT
            remedy = f"systemctl restart libvirtd on {NAME}: guests keep running"
            if vms := len(state.vm_ids_on(node.id)):
                own = f"; {counted(vms, 'VM')} there may still be running"
        yield _issue(
            node,
            code,
            f"accepts no new VMs: {fault.why}",
            remedy,
            own=own,
            verdict=FindingVerdict.FAILED,
            since=fault.since,
        )


def _guests(state: ClusterState, node: Node, versions: Collection[str]) -> Iterator[Issue]:
    inventory = node.inventory
    if inventory is None:
        return
    if inventory.unread_logs:
        yield _issue(
            node,
            FindingCode.NODE_LOGS_UNREAD,
            "could not read libvirt's logs, so a guest that virsh has migrated away may run twice",
            "make sure that no other host runs those domains, repair libvirt's access to "
            f"/var/log/libvirt/qemu, and restart novacron-agent on {NAME}",
            own=f"; {inventory.unread_logs}",
        )
    if inventory.virtualization != KVM:
        found = inventory.kvm or KvmFinding()
        why = f": {found.detail}" if found.detail else ""
        yield _issue(
            node,
            FindingCode.NODE_EMULATES,
            f"emulates its guests, many times slower than KVM{why}",
            REMEDIES[found.cause],
        )
    for pool, fault in inventory.pool_faults.items():
        yield _issue(
            node,
            FindingCode.POOL_UNUSABLE,
            fault,
            pool_remedy(state, pool),
            verdict=FindingVerdict.FAILED,
        )
    version = inventory.versions.agent
    if version and version not in versions:
        yield _issue(
            node,
            FindingCode.AGENT_RELEASE,
            f"runs agent {version}",
            "upgrade it (playbook upgrade, --tags agent)",
        )
    if inventory.migration is None or not inventory.migration.tls:
        yield _issue(
            node,
            FindingCode.NODE_WITHOUT_MIGRATIONS,
            "no guest can migrate from or to it: its QEMU has no certificates",
            "run novacron-agent doctor on the node",
            verdict=FindingVerdict.FAILED,
        )


def _copies(node: Node) -> Iterator[Issue]:
    """Yield whether a node's QEMU may damage the disks that it copies."""
    inventory = node.inventory
    if inventory is None or not loses_writes(inventory.versions.qemu):
        return
    has_own = any(not pool.shared for pool in inventory.pools)
    harm = ", and migrates VMs with local disks from this node only offline" if has_own else ""
    yield _issue(
        node,
        FindingCode.QEMU_LOSES_WRITES,
        f"has QEMU {inventory.versions.qemu}, which can lose guest writes at the start of a disk "
        f"copy. NovaCron briefly pauses the guest to prevent this when a disk moves{harm}",
        f"update QEMU there to {FIXED_RELEASES}; then stop and start the running VMs",
    )


def _copy_path(node: Node) -> Iterator[Issue]:
    """Yield why disks are copied from and to a node through libvirt."""
    if node.inventory is None or node.inventory.copies_directly:
        return
    why = "it lacks novacron-files.socket, or has a pool behind a symbolic link"
    remedy = (
        f"run systemctl enable --now novacron-files.socket on {NAME}; if that unit is missing, "
        "install it (playbook site, --tags agent); novacron-agent doctor there names a link"
    )
    if release_of(version := node.inventory.versions.agent) < FIRST_RELEASES[REVIEW_LEVEL]:
        why, remedy = f"it runs agent {version}", "upgrade it (playbook upgrade, --tags agent)"
    detail = f"copies disks through libvirt, which is slow and cannot resume or compress: {why}"
    yield _issue(node, FindingCode.NODE_COPIES_SLOWLY, detail, remedy)


def _migration_addresses(nodes: Iterable[Node]) -> Iterator[Issue]:
    """Yield the nodes that are not in the migration network, if others are."""
    addresses = [
        (node, node.inventory.migration.network_address)
        for node in nodes
        if node.inventory and node.inventory.migration
    ]
    if any(address for _, address in addresses):
        detail = (
            "has no migration address, although other nodes have one: its migrations, clones and "
            "standbys use the ordinary network"
        )
        remedy = f"set agent_migration_address for {NAME}, and run the playbook site"
        for node in (node for node, address in addresses if not address):
            yield _issue(node, FindingCode.NODE_WITHOUT_MIGRATION_ADDRESS, detail, remedy)


def _fencing(node: Node) -> Iterator[Issue]:
    power, (state, why) = node.power, watchdog_standing(node)
    if state in (WatchdogState.FAULTY, WatchdogState.PAUSED):
        yield _issue(
            node,
            FindingCode.WATCHDOG_NOT_ARMED,
            f"cannot be fenced by its watchdog: {why}",
            f"novacron node watchdog show {NAME}",
        )
    if power is None or not power.devices:
        if state is not WatchdogState.DISABLED:
            return
        yield _issue(
            node,
            FindingCode.NODE_WITHOUT_POWER,
            "cannot be fenced without power devices or a watchdog: after a failure, HA restart "
            "needs manual confirmation",
            f"novacron node {'watchdog enable' if node.watchdog else 'power set'} {NAME} (see "
            "docs/node-loss.md)",
        )
        return
    for fault in power.faults:
        yield _issue(
            node,
            FindingCode.POWER_UNREACHABLE,
            f"cannot be fenced by replica {fault.replica}: {fault.why}",
            f"novacron node power show {NAME}",
            since=fault.since,
        )
    if wrong := ", ".join(name_of(device) for device in wrong_devices(power)):
        yield _issue(
            node,
            FindingCode.POWER_OF_ANOTHER,
            "cannot be fenced: a power device reports it as off, but its agent is connected, so "
            "the device's address or plug is wrong, or the node does not depend on it",
            f"novacron node power set {NAME}, with the right address and plug",
            own=f": {wrong}",
            since=min(answer.since for answer in power.answers if not answer.is_on),
        )
    if power.proven_at is None:
        yield _issue(
            node,
            FindingCode.POWER_UNPROVEN,
            "the power devices are untested, so they might control the wrong machine",
            f"novacron node power test --off {NAME}, once it is empty",
        )


def _hands_off(state: ClusterState, node: Node) -> Iterator[Issue]:
    """Yield a cordon that keeps power devices from protecting the node's guests.

    A killed playbook leaves such a cordon, and some are set automatically. Without power devices,
    ``_fencing`` reports the node anyway.
    """
    if not (node.hands_off and node.power and node.power.devices):
        return
    if guests := sum(has_open_attempt(state.vms[key].record) for key in state.vm_ids_on(node.id)):
        yield _issue(
            node,
            FindingCode.NODE_HANDS_OFF,
            "is cordoned with --hands-off, so it is not fenced and HA does not cover its VMs",
            f"novacron node uncordon {NAME}, or to keep the cordon: novacron node cordon "
            f"--allow-fencing {NAME}",
            own=f"; it runs {counted(guests, 'VM')}",
        )


def _issue(
    node: Node,
    code: FindingCode,
    detail: str,
    remedy: str,
    *,
    own: str = "",
    verdict: FindingVerdict = FindingVerdict.WARNING,
    since: datetime | None = None,
) -> Issue:
    return Issue(
        code=code,
        kind="node",
        id=node.id,
        name=node.name,
        detail=detail,
        own=own,
        remedy=remedy,
        verdict=verdict,
        since=since,
    )


def check_machines(nodes: Iterable[Node], now: datetime) -> Iterator[Issue]:
    """Yield nodes whose certificate another machine uses, and those without an identity."""
    for node in nodes:
        if (other := node.other_machine) is not None and other.is_recent(now):
            guests = other.running_guests
            runs = f", and runs {counted(guests, 'VM')}, which may now run twice" if guests else ""
            yield _issue(
                node,
                FindingCode.NODE_DUPLICATE,
                "another machine uses its certificate",
                "if that is a copy, power it off. If it replaces the node, or is the node with new "
                f"hardware, make sure that the old machine is off: novacron node confirm-off "
                f"{NAME} (see docs/runbooks/node-duplicate.md)",
                own=f": it has the address {other.address}{runs}",
                verdict=FindingVerdict.FAILED,
                since=other.since,
            )
        if node.machine is not None and node.machine.is_empty:
            yield _issue(
                node,
                FindingCode.NODE_WITHOUT_IDENTITY,
                "has neither a firmware UUID nor a permanent MAC address, so a reboot cannot be "
                "told from a copy of its disks, and its VMs then wait for node confirm-off",
                f"install dmidecode on {NAME}, and restart libvirtd and novacron-agent; or drain "
                "the node before each reboot",
            )


def check_admissions(
    admissions: Iterable[Admission], nodes: Mapping[str, str], now: datetime
) -> Iterator[Issue]:
    """Yield nodes awaiting approval, and expiring certificates; ``nodes`` are ids by name."""
    fine = 0
    for admission in admissions:
        if admission.revoked_at is not None:
            continue
        ends_at = admission.expires_at
        issue = partial(Issue, kind="node", id=nodes.get(admission.id, ""), name=admission.id)
        if not admission.approved:
            yield issue(
                code=FindingCode.NODE_WAITS_FOR_APPROVAL,
                detail="is pending approval",
                remedy=f"novacron node approve {NAME}",
                since=admission.created_at,
            )
        elif ends_at is not None and ends_at < now:
            yield issue(
                code=FindingCode.NODE_CERTIFICATE_EXPIRED,
                detail="the certificate has expired",
                own=f" at {minute(ends_at)}",
                remedy=(
                    "create a join token (novacron node join-token), and run novacron-agent join "
                    "there"
                ),
                verdict=FindingVerdict.FAILED,
                since=ends_at,
            )
        elif ends_at is not None and ends_at < now + ADMISSION_WARNING:
            yield issue(
                code=FindingCode.NODE_CERTIFICATE_EXPIRES,
                detail="the certificate expires soon",
                own=f", at {minute(ends_at)}",
                remedy="the agent should have renewed it: run journalctl -u novacron-agent there",
            )
        else:
            fine += 1
    if fine:
        yield Issue(
            code=FindingCode.NODE_CERTIFICATES,
            name="node certificates",
            detail=f"{fine} {'is' if fine == 1 else 'are'} valid and renewed in time",
            verdict=FindingVerdict.WELL,
        )


def check_clocks(
    nodes: Iterable[Node], latest: Mapping[str, Rates], now: datetime
) -> Iterator[Issue]:
    """Compare the times of nodes' samples with this replica's clock; skips unreachable nodes."""
    exact = 0
    for node in nodes:
        sample = latest.get(node.id)
        if sample is None or node.state is not NodeState.READY:
            continue
        off = datetime.fromtimestamp(sample.at, UTC) - now
        if abs(off) < CLOCK_WARNING:
            exact += 1
            continue
        where = "ahead of" if off > timedelta() else "behind"
        yield _issue(
            node,
            FindingCode.CLOCK_OFF,
            "the clock, or the latest sample, differs from this replica's clock",
            "run timedatectl set-ntp true there and here; if samples are missing, see its log",
            own=f": it is {abs(off).total_seconds():.0f} s {where} it",
            verdict=(FindingVerdict.FAILED if abs(off) >= CLOCK_FAILED else FindingVerdict.WARNING),
        )
    if exact:
        yield Issue(
            code=FindingCode.CLOCKS,
            name="clocks",
            detail=f"in sync with the replica's on {counted(exact, 'node')}",
            verdict=FindingVerdict.WELL,
        )


def check_cpu_models(settings: SettingsView, *, has_guests: bool) -> Iterator[Issue]:
    """Yield nodes that hold the CPU model back, and VMs that a restart would give a better one."""
    best = settings.cpu_baseline
    # Without a model, the next start of a VM records the best one.
    model = settings.cpu_model or ("" if has_guests else best)
    if not model and best != QEMU64:
        yield Issue(
            code=FindingCode.CPU_MODEL_OLD,
            name="CPU model",
            detail=(
                f"guests get {QEMU64}, which is too old for RHEL 9 and similar systems; all nodes "
                f"support {best}"
            ),
            remedy="VMs get it at their next start",
        )
    elif settings.cpu_lacking:
        yield Issue(
            code=FindingCode.CPU_MODEL_LACKING,
            name="CPU model",
            detail=(
                f"{some(settings.cpu_lacking)} cannot provide {model}: no VM can be placed or "
                "migrated there"
            ),
            remedy=(
                f"novacron cluster settings --cpu-model auto gives all VMs {best} at their next "
                "start; --cpu-group sets a separate model for these nodes"
            ),
        )
    elif settings.cpu_lowered_by:
        lowers = "lowers" if len(settings.cpu_lowered_by) == 1 else "lower"
        yield Issue(
            code=FindingCode.CPU_MODEL_LOWERED,
            name="CPU model",
            detail=(
                f"{some(settings.cpu_lowered_by)} {lowers} the baseline from "
                f"{settings.cpu_baseline_without} to {best}"
            ),
            remedy=(
                "set a newer model for a single VM (--cpu MODEL) or for a group of nodes "
                "(novacron cluster settings --cpu-group LABEL=VALUE:MODEL)"
            ),
        )
    else:
        yield Issue(
            code=FindingCode.CPU_MODEL,
            name="CPU model",
            detail=f"guests get {model or QEMU64}; all nodes support {best}",
            verdict=FindingVerdict.WELL,
        )
