"""Gathers the facts that decide whether an unreachable node is fenced.

The cheap ones come first: etcd and other nodes are asked only when the records allow it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Container
from datetime import datetime
from urllib.parse import urlsplit

from msgspec.structs import replace

from controlplane.commands.node.fencing import journal_of
from controlplane.fencing.rules import (
    MACHINE_RULES,
    PROBE_RULES,
    RECORD_RULES,
    MachineFacts,
    MemberPlace,
    ProbeFacts,
    RecordFacts,
    ReplicaPlace,
    first_hold,
    other_addresses,
    witnesses_needed,
)
from controlplane.sagas.context import StepContext
from controlplane.scheduler.moves import loss_blocker
from controlplane.state.cluster_state import ClusterState
from controlplane.store import keys
from shared.derived.maintenance import is_under_update
from shared.errors import NodeUnreachable, Overloaded
from shared.journals.fencing import Hold, Reached, RelayProbe, RelayProbed
from shared.journals.migration import MigrationStage
from shared.messages.queries import Query, QueryKind
from shared.model import AttemptState, Node, NodeState, Power, Vm
from shared.parts.node_power import NodeLossSettings
from shared.records.coordination import Replica
from shared.runtime.clock import Clock
from shared.runtime.codec import pack, unpack
from shared.text.addresses import host_and_port
from shared.version import release_of

# A fenced node counts as unreachable for this long, so that successive failures also trip the limit
# on unreachable nodes. After that it counts as intentionally offline.
OFF_COUNTS_S = 900.0
# Without a cache, the sagas of thousands of unreachable nodes would constantly recount all nodes.
COUNT_TTL_S = 0.5
# The first release whose agents try to reach other nodes.
PROBES_SINCE = (0, 5)
# Nodes that are asked in all, if some of them cannot judge.
WITNESSES_MAX = 8
# A probe of a dead machine takes at least this long (``agent/relay/reach.py``), so it begins that
# much before the grace period ends. A failure within the grace period does not count.
PROBES_AHEAD_S = 3.0
_MAY_HAVE_ARRIVED = (MigrationStage.LOOK, MigrationStage.CLEAN)


class UnreachableNodeCounter:
    """Counts the unreachable nodes, and briefly caches the result for all sagas."""

    def __init__(self, state: ClusterState, trusts: Callable[[str], bool], clock: Clock) -> None:
        """``trusts`` returns whether a node's agent is connected."""
        self._state = state
        self._trusts = trusts
        self._clock = clock
        self._counted_s = -math.inf
        self._last = (0, 0)

    def count(self) -> tuple[int, int]:
        """Return how many nodes are unreachable, and how many there are."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._counted_s >= COUNT_TTL_S:
            self._counted_s = now_s
            self._last = count_unreachable(self._state, self._trusts, self._clock.now())
        return self._last


def count_unreachable(
    state: ClusterState, trusts: Callable[[str], bool], now: datetime
) -> tuple[int, int]:
    """Return how many nodes are unreachable, and how many there are."""
    nodes = [
        node
        for node in expected_nodes(state, trusts)
        if node.off is None or (now - node.off.at).total_seconds() < OFF_COUNTS_S
    ]
    unreachable = (n.state is not NodeState.READY or not trusts(n.id) for n in nodes)
    return sum(unreachable), len(nodes)


def expected_nodes(state: ClusterState, trusts: Callable[[str], bool]) -> list[Node]:
    """Return all nodes but those that are away for their update: their silence shows nothing."""
    nodes = (stored.record for stored in state.nodes.values())
    return [
        n for n in nodes if not is_under_update(n) or (n.state is NodeState.READY and trusts(n.id))
    ]


async def find_hold(context: StepContext, node: Node) -> Hold | None:
    """Return the first rule that forbids switching the node off; None if all allow it.

    Raises what etcd raises.
    """
    asked = journal_of(context.operation).asked
    facts = _record_facts(context, node)
    soon = replace(facts, silent_s=facts.silent_s + PROBES_AHEAD_S)
    if (hold := first_hold(RECORD_RULES, soon, asked=asked)) is not None:
        return first_hold(RECORD_RULES, facts, asked=asked) or hold
    hold = first_hold(MACHINE_RULES, await _machine_facts(context, node), asked=asked)
    if hold is None and not asked:
        hold = first_hold(PROBE_RULES, await _probe_facts(context, node), asked=asked)
    # Only this check enforces the whole grace period. It also sees what has changed meanwhile.
    facts = _record_facts(context, context.state.find(Node, node.id) or node)
    return first_hold(RECORD_RULES, facts, asked=asked) or hold


def time_until_probes_s(context: StepContext, node: Node) -> float:
    """Return how long the grace period still keeps ``find_hold`` from asking other nodes."""
    facts = _record_facts(context, node)
    return facts.settings.off_after_s - PROBES_AHEAD_S - facts.silent_s


async def machine_hold(context: StepContext, node: Node) -> str | None:
    """Return why the control plane needs a node's machine; None if it can do without.

    Raises what etcd raises.
    """
    facts = await _machine_facts(context, node)
    if facts.leader_boot_id and facts.boot_id == facts.leader_boot_id:
        return (
            f"the control plane's leader runs on the machine of {node.name}: hand over to a "
            "replica on another machine (novacron cluster step-down), and repeat the test"
        )
    quorum = tuple(rule for rule in MACHINE_RULES if rule.code == "quorum")
    hold = first_hold(quorum, facts, asked=True)
    return None if hold is None else hold.why


def would_unblock_a_vm(state: ClusterState, node: Node, ignored: Container[str] = ()) -> bool:
    """Return whether a VM that is not ``ignored`` could run elsewhere once the node is off."""
    if is_under_update(node):
        return False
    return any(vm_id not in ignored for vm_id in state.matching_vm_ids_on(node, _waits_for))


def _waits_for(vm: Vm, node: Node) -> bool:
    if vm.deleting or vm.spec.power is Power.STOPPED or vm.status.unproven is not None:
        return False
    claim, attempt = vm.status.migration, vm.status.attempt
    # Its guest may have reached this node, so that the other one does not resume it.
    arrives = claim is not None and claim.destination == node.id
    if arrives and claim is not None and claim.stage in _MAY_HAVE_ARRIVED:
        return True
    # It has left this node, which may still run it: until that is known, it starts nowhere.
    is_over = attempt is None or attempt.state is AttemptState.ENDED
    if is_over and any(
        leftover.node == node.id and not leftover.empty for leftover in vm.status.leftovers
    ):
        return True
    return vm.status.node == node.id and not loss_blocker(vm, node)


def _record_facts(context: StepContext, node: Node) -> RecordFacts:
    parts, cluster = context.parts, context.state.cluster()
    now = parts.clock.now()
    unreachable, nodes = parts.fencing.count_unreachable()
    return RecordFacts(
        node=node.name,
        now=now,
        settings=NodeLossSettings() if cluster is None else cluster.node_loss,
        silent_s=(now - node.state_since).total_seconds() + parts.fencing.silence_limit_s,
        silent=unreachable,
        nodes=nodes,
        leads_s=(now - parts.since).total_seconds(),
        hands_off=node.hands_off,
        left_at=node.left_at,
    )


async def _machine_facts(context: StepContext, node: Node) -> MachineFacts:
    fencing = context.parts.fencing
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await fencing.store.get(keys.COMMIT_MARKER)
    store_s = loop.time() - began_s
    listed = await fencing.store.members()
    members = tuple(member_place(m.endpoint, m.reachable, m.resolved) for m in listed if m.endpoint)
    facts = machine_of(context.state, node, members, tuple(map(replica_place, fencing.replicas())))
    return replace(facts, leader_boot_id=fencing.boot_id, store_s=store_s)


def machine_of(
    state: ClusterState,
    node: Node,
    members: tuple[MemberPlace, ...],
    replicas: tuple[ReplicaPlace, ...],
) -> MachineFacts:
    """Return the facts that tell which members and replicas run on a node's machine."""
    nodes = (stored.record for stored in state.nodes.values())
    return MachineFacts(
        node=node.name,
        address=node.address,
        boot_id=node.boot_id,
        leader_boot_id="",
        replicas=replicas,
        members=members,
        other_addresses=other_addresses(node, nodes, members, replicas),
    )


def member_place(endpoint: str, answers: bool, resolved: tuple[str, ...] | None) -> MemberPlace:
    return MemberPlace(urlsplit(endpoint).hostname or endpoint, answers, resolved)


def replica_place(replica: Replica) -> ReplicaPlace:
    addresses = (urlsplit(replica.url).hostname or "", _named_in(replica.agent_address))
    return ReplicaPlace(replica.name, addresses, replica.boot_id, addresses[1])


def _named_in(address: str) -> str:
    try:
        return host_and_port(address)[0]
    except ValueError:
        return address


async def _probe_facts(context: StepContext, node: Node) -> ProbeFacts:
    """Ask other nodes, a few at a time, until enough of them have tried to reach this one."""
    nodes = context.state.nodes
    size = len(expected_nodes(context.state, context.nodes.trusts))
    needed = witnesses_needed(size)
    results: dict[str, Reached] = {}
    inventory = node.inventory
    relay = "" if inventory is None or inventory.migration is None else inventory.migration.relay
    others = sorted(
        each
        for each, version in context.parts.fencing.agents().items()
        if each != node.id and release_of(version) >= PROBES_SINCE
    )
    # Spread the probes of different unreachable nodes over different witnesses.
    others = [*(each for each in others if each > node.id), *others][:WITNESSES_MAX]
    others = list(dict.fromkeys(others)) if relay else []
    while others and len(results) < needed:
        group, others = others[:needed], others[needed:]
        answers = await asyncio.gather(*(_probe(context, node, each, relay) for each in group))
        for witness, reached in zip(group, answers, strict=True):
            if reached is not Reached.UNKNOWN and witness in nodes:
                results[nodes[witness].record.name] = reached
    return ProbeFacts(node=node.name, nodes=size, results=results)


async def _probe(context: StepContext, node: Node, witness: str, relay: str) -> Reached:
    """Return one node's result. A failure within the grace period is tried again after it."""
    reached = await _ask(context, witness, relay)
    left_s = time_until_probes_s(context, node) + PROBES_AHEAD_S
    if reached is not Reached.NOTHING or left_s <= 0:
        return reached
    if left_s > PROBES_AHEAD_S:  # The setting has changed, or the clock.
        return Reached.UNKNOWN
    await asyncio.sleep(left_s)
    return await _ask(context, witness, relay)


async def _ask(context: StepContext, witness: str, relay: str) -> Reached:
    """Return one node's result; UNKNOWN if it cannot judge."""
    query = Query(
        id=f"{context.operation.id}-{witness}",
        kind=QueryKind.RELAY_PORT,
        vm_id="",
        domain_name="",
        payload=pack(RelayProbe(address=relay)),
    )
    try:
        return unpack(await context.nodes.ask(witness, query), RelayProbed).reached
    except (NodeUnreachable, Overloaded):
        return Reached.UNKNOWN
