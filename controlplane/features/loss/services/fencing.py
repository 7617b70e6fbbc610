"""Predicts whether failed nodes are fenced without a person, and what remains to fence them."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.features.loss.schemas import FencingView, Survival, SurvivalView
from controlplane.fencing.rules import (
    PROBE_RULES,
    RECORD_RULES,
    WITNESSES,
    ProbeFacts,
    RecordFacts,
    ReplicaPlace,
    first_hold,
    other_addresses,
    same_machine,
)
from controlplane.sagas.fence_facts import (
    count_unreachable,
    expected_nodes,
    member_place,
    replica_place,
    would_unblock_a_vm,
)
from controlplane.services.context import Context
from controlplane.services.node.loss_plan import Fate, loss_settings
from novacron_watchdog.messages import proof_time_s
from shared.derived.maintenance import is_under_update
from shared.derived.watchdogs import partner_names, watchdog_standing
from shared.errors import Unavailable
from shared.journals.fencing import Reached
from shared.model import Node
from shared.parts.node_power import WatchdogState

# Stands for the node in a remedy, so that nodes with the same one are listed together.
_NODE = "NODE"
_CONFIRM = f"Check the machine, and confirm that it is off: novacron node confirm-off {_NODE}"
_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def predict_fencing(
    context: Context, lost: Sequence[Node], fates: Sequence[Fate]
) -> tuple[FencingView, ...]:
    """Return how the nodes would be proven off; those that need a person come first."""
    state, now, ids = context.state, context.clock.now(), {node.id for node in lost}
    silent, nodes = count_unreachable(state, lambda node_id: node_id not in ids, now)
    facts = RecordFacts(
        node=_NODE,
        now=now,
        settings=loss_settings(state),
        silent_s=math.inf,
        silent=silent,
        nodes=nodes,
        leads_s=math.inf,
    )
    # The record of such a VM may still name its copy, which is too old when fencing begins, or
    # fails too.
    manual = {f.vm.id for f in fates if f.copy and (f.copy.is_manual or f.copy.node in ids)}
    names = {node.name for node in lost}
    size = len(expected_nodes(state, lambda node_id: node_id not in ids))
    found: dict[tuple[bool, str], list[str]] = defaultdict(list)
    for node in lost:
        if node.is_off:
            found[False, "it is already off"].append(node.name)
        elif is_under_update(node):
            found[False, "not fenced, since it is being updated and runs no VM"].append(node.name)
        elif not would_unblock_a_vm(state, node, manual):
            found[False, "not needed, since no VM there can restart elsewhere"].append(node.name)
        elif why := _why_manual(context, node, replace(facts, hands_off=node.hands_off), size):
            found[_by_watchdog(context, node, names, why)].append(node.name)
        else:
            found[False, f"automatic, after {facts.settings.off_after_s} s"].append(node.name)
    return tuple(
        FencingView(
            nodes=tuple(those),
            needs_person=needs_person,
            detail=detail.replace(_NODE, those[0]) if len(those) == 1 else detail,
        )
        for (needs_person, detail), those in sorted(found.items(), reverse=True)
    )


def _by_watchdog(context: Context, node: Node, lost: set[str], why: str) -> tuple[bool, str]:
    """Return whether a node needs a person, and the detail; ``why`` power devices do not fence."""
    state, fault = watchdog_standing(node)
    if node.watchdog is None or state is WatchdogState.DISABLED:
        return True, why
    partners = partner_names(node)
    if failing := " and ".join(sorted(lost.intersection(partners))):
        fault = f"its partner {failing} fails too"
    if fault:
        return True, f"not by watchdog, since {fault}; {why}"
    after_s = proof_time_s(node.watchdog.timeout_s, node.watchdog.report.period_s)
    detail = f"automatic, by watchdog after {after_s} s"
    arbiters = [name for name in partners if context.state.named(Node, name) is None]
    return False, f"{detail}, unless {' or '.join(arbiters)} fails too" if arbiters else detail


def _why_manual(context: Context, node: Node, facts: RecordFacts, size: int) -> str:
    if node.power is None or not node.power.devices:
        return f"no power device is configured. {_CONFIRM}"
    if not has_level(context.state, HARDWARE_LEVEL):
        return f"the upgrade is not finalized. {_CONFIRM}"
    if not node.power.can_fence:
        return f"the power devices are not known to work: see novacron node power show {_NODE}"
    migration = None if node.inventory is None else node.inventory.migration
    witnesses = min(WITNESSES, facts.nodes - facts.silent) if migration and migration.relay else 0
    results = dict.fromkeys(map(str, range(witnesses)), Reached.NOTHING)
    probes = ProbeFacts(node=_NODE, nodes=size, results=results)
    hold = first_hold(RECORD_RULES, facts, asked=False)
    hold = hold or first_hold(PROBE_RULES, probes, asked=False)
    return "" if hold is None else hold.why


async def predict_control_plane(
    context: Context, lost: Collection[str], *, is_place: bool
) -> tuple[SurvivalView, SurvivalView]:
    """Return whether etcd, and whether a replica, would survive the loss of nodes, given by id.

    ``is_place``: a place such as a rack fails, which may also have machines that are no nodes.
    """
    nodes = [stored.record for stored in context.state.nodes.values()]
    replicas = [replica_place(replica) for replica in context.replicas()]
    try:
        listed = await context.store.members()
    except Unavailable:
        listed = ()
    members = [member_place(m.endpoint, m.reachable, m.resolved) for m in listed if m.endpoint]

    def survival(machine: ReplicaPlace) -> Survival:
        for node in nodes:
            same_boot = bool(machine.boot_id) and machine.boot_id == node.boot_id
            is_at = any(same_machine(one, node.address) for one in _public(machine))
            if same_boot or is_at or other_addresses(node, nodes, (), (machine,)):
                return Survival.FAILS if node.id in lost else Survival.SURVIVES
        return Survival.SURVIVES if machine.boot_id and not is_place else Survival.UNKNOWN

    def machine_at(address: str) -> ReplicaPlace:
        for replica in replicas:
            is_here = address in _LOOPBACK and replica.name == context.replica
            if is_here or any(same_machine(address, one) for one in _public(replica)):
                return replica
        return ReplicaPlace("", (address,), own_address=address)

    def locate() -> tuple[list[Survival], list[Survival]]:
        etcd = [survival(machine_at(m.address)) if m.answers else Survival.FAILS for m in members]
        return etcd, [survival(replica) for replica in replicas]

    of_members, of_replicas = await context.offload(locate)
    return (
        _survival_view(of_members, len(members) // 2 + 1, "member"),
        _survival_view(of_replicas, 1, "replica"),
    )


def _public(machine: ReplicaPlace) -> list[str]:
    """Return the addresses that tell a machine from others."""
    return [address for address in machine.addresses if address not in _LOOPBACK]


def _survival_view(parts: Sequence[Survival], needed: int, noun: str) -> SurvivalView:
    counts = Counter(parts)

    def view(state: Survival, text: str) -> SurvivalView:
        some = f"the only {noun}" if len(parts) == 1 else f"{counts[state]} of {len(parts)} {noun}s"
        return SurvivalView(state=state, detail=text.format(some))

    if not parts:
        return SurvivalView(state=Survival.UNKNOWN, detail=f"the {noun}s could not be listed")
    if counts[Survival.SURVIVES] >= needed:
        return view(Survival.SURVIVES, "{} would remain")
    if counts[Survival.SURVIVES] + counts[Survival.UNKNOWN] >= needed:
        return view(Survival.UNKNOWN, "the location of {} is not known")
    return view(Survival.FAILS, "{} would be down")
