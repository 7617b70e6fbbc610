"""Decides from plain facts whether an unreachable node may be fenced.

The rules stand in three tables, by the effort that their facts cost: records, questions to etcd,
questions to other nodes. Each rule returns the reason against it, for users: the cause, and what to
do. A person's request lifts the rules that only guard against a false alarm; it never lifts those
that protect the control plane, nor a cordon that forbids it. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Generic, TypeVar

from msgspec import Struct

from shared.journals.fencing import Hold, Reached
from shared.model import Node, NodeState
from shared.parts.node_power import NodeLossSettings
from shared.text.machine_addresses import in_url, without_port

# Right after an election other nodes may still connect to the new leader, so that one missing node
# looks like many, or many like one.
AFTER_ELECTION_S = 15.0
# Agents try less and less often to reach a new leader, at last every 30 s.
AGENTS_CONNECT_S = 35.0
# Reading one key takes milliseconds. If it takes this long, etcd is degraded, and the network
# between the leader and the nodes may be too.
SLOW_STORE_S = 1.0
# Number of other nodes that must confirm that a node is unreachable.
WITNESSES = 2

F = TypeVar("F")


class RecordFacts(Struct, frozen=True, kw_only=True):
    """Facts from the leader's memory.

    ``silent_s`` is the time since the node's last heartbeat, ``leads_s`` the age of the leader's
    term. ``silent`` of the cluster's ``nodes`` are unreachable at once, this one included.
    """

    node: str
    now: datetime
    settings: NodeLossSettings
    silent_s: float
    silent: int
    nodes: int
    leads_s: float
    hands_off: bool = False
    left_at: datetime | None = None


class ReplicaPlace(Struct, frozen=True):
    """A registered replica, with its addresses and its machine's boot ID ("" before 0.5).

    ``own_address`` is the one for agents. That of its URL may be virtual, and have moved since.
    """

    name: str
    addresses: tuple[str, ...]
    boot_id: str = ""
    own_address: str = ""


class MemberPlace(Struct, frozen=True):
    """A member of etcd by its address; ``answers``: the leader has reached it just before.

    ``resolved`` are the IP addresses of a DNS name; None if they are unknown.
    """

    address: str
    answers: bool
    resolved: tuple[str, ...] | None = ()

    @property
    def addresses(self) -> tuple[str, ...]:
        return (self.address, *(self.resolved or ()))


class MachineFacts(Struct, frozen=True, kw_only=True):
    """What else runs on the machine of a node: the replicas, etcd's members, the leader itself.

    ``store_s`` is how long etcd took to answer. A member or a replica may use one of the
    ``other_addresses``, instead of the node's ``address``.
    """

    node: str
    address: str
    boot_id: str
    leader_boot_id: str
    replicas: tuple[ReplicaPlace, ...]
    members: tuple[MemberPlace, ...]
    store_s: float = 0.0
    other_addresses: tuple[str, ...] = ()

    def hosts(self, member: MemberPlace) -> bool:
        own = (self.address, *self.other_addresses)
        return any(same_machine(used, address) for used in member.addresses for address in own)

    def runs(self, replica: ReplicaPlace) -> bool:
        return (
            (bool(replica.boot_id) and replica.boot_id == self.boot_id)
            or any(same_machine(address, self.address) for address in replica.addresses)
            or any(same_machine(replica.own_address, own) for own in self.other_addresses)
        )


class ProbeFacts(Struct, frozen=True, kw_only=True):
    """Results by the name of the node that has tried; ``nodes`` is the cluster's size."""

    node: str
    nodes: int
    results: dict[str, Reached]


class Rule(Struct, Generic[F], frozen=True):
    """``why`` returns the reason against it, empty if there is none.

    ``lifted``: a person's request lifts the rule. ``passes``: it ends by itself.
    """

    code: str
    why: Callable[[F], str]
    lifted: bool = False
    passes: bool = False


def first_hold(rules: tuple[Rule[F], ...], facts: F, *, asked: bool) -> Hold | None:
    """Return the first rule that forbids it. ``asked``: a person has asked for it."""
    for rule in rules:
        if asked and rule.lifted:
            continue
        if why := rule.why(facts):
            return Hold(code=rule.code, why=why, for_person=not rule.passes)
    return None


def same_machine(one: str, other: str) -> bool:
    """Return whether two addresses are the same text, in one notation; names are not looked up."""
    return bool(one) and _plain(one) == _plain(other)


def other_addresses(
    node: Node,
    nodes: Iterable[Node],
    members: Iterable[MemberPlace],
    replicas: Iterable[ReplicaPlace],
) -> tuple[str, ...]:
    """Return those of a node's reported addresses that a member or a replica uses.

    An address that another running node reports too identifies no machine: every node has that of
    libvirt's default network, and an unreachable node still lists one that has moved since.
    """
    used = [address for member in members for address in member.addresses]
    used += [replica.own_address for replica in replicas]
    found = {_plain(address).strip("[]") for address in used}.intersection(_reported(node))
    for other in nodes:
        if not found:
            break
        if other.id != node.id and other.state is NodeState.READY:
            found.difference_update(_reported(other))
    return tuple(sorted(found))


def witnesses_needed(nodes: int) -> int:
    """Return how many nodes must confirm that a node is unreachable; a two-node cluster has only
    one left.
    """
    return 1 if nodes <= 2 else WITNESSES


def _reported(node: Node) -> tuple[str, ...]:
    inventory = node.inventory
    return () if inventory is None else inventory.addresses + inventory.ipv6_addresses


@lru_cache(maxsize=64)  # The addresses of members and replicas are compared with every node's.
def _plain(address: str) -> str:
    return in_url(without_port(address)).lower().removesuffix(".")


def _time(at: datetime) -> str:
    return f"{at:%Y-%m-%d %H:%M:%S} UTC"


# Rules on records.


def _hands_off(facts: RecordFacts) -> str:
    if not facts.hands_off:
        return ""
    return (
        "it is cordoned with --hands-off. To allow fencing, uncordon the node (novacron node "
        f"uncordon {facts.node})"
    )


def _left(facts: RecordFacts) -> str:
    if facts.left_at is None:
        return ""
    until = facts.left_at + timedelta(seconds=facts.settings.left_alone_s)
    if facts.now >= until:
        return ""
    return (
        f"it may be booting since {_time(facts.left_at)} (a clean stop of its agent, or a start of "
        f"the cluster), so fencing is delayed until {_time(until)}. To fence it now: novacron node "
        f"fence {facts.node}"
    )


def _early(facts: RecordFacts) -> str:
    limit_s = facts.settings.off_after_s
    if facts.silent_s >= limit_s:
        return ""
    return f"it has been unreachable for less than {limit_s} s, and may still reconnect"


def _elected(facts: RecordFacts) -> str:
    if facts.leads_s >= AFTER_ELECTION_S:
        return ""
    return (
        f"the control plane's leader changed less than {AFTER_ELECTION_S:.0f} s ago, and nodes may "
        "still connect to the new one"
    )


def _connecting(facts: RecordFacts) -> str:
    """Defer fencing without an alarm while healthy nodes are reconnecting to the new leader."""
    if facts.leads_s >= AGENTS_CONNECT_S or not _are_many_unreachable(facts):
        return ""
    return (
        f"{facts.silent} of {facts.nodes} nodes have not connected to the control plane's new "
        "leader yet"
    )


def _are_many_unreachable(facts: RecordFacts) -> bool:
    many = 2 * facts.silent >= facts.nodes or facts.silent >= facts.settings.silent_max
    return facts.silent > 1 and many


def _mass_outage(facts: RecordFacts) -> str:
    if not _are_many_unreachable(facts):
        return ""
    return (
        f"{facts.silent} of {facts.nodes} nodes are unreachable at the same time, which suggests "
        "a network failure. Check the network, then fence each node that has really failed: "
        f"novacron node fence {facts.node}"
    )


RECORD_RULES: tuple[Rule[RecordFacts], ...] = (
    Rule("hands_off", _hands_off),
    Rule("left_in_order", _left, lifted=True, passes=True),
    Rule("silent_briefly", _early, lifted=True, passes=True),
    Rule("after_election", _elected, lifted=True, passes=True),
    Rule("nodes_connecting", _connecting, lifted=True, passes=True),
    Rule("many_silent", _mass_outage, lifted=True),
)

# Rules on the node's machine and on etcd.


def _slow(facts: MachineFacts) -> str:
    if facts.store_s < SLOW_STORE_S:
        return ""
    return (
        "etcd is responding slowly, so the problem may be in the control plane. Check its "
        "members: novacron cluster members"
    )


def _leader_there(facts: MachineFacts) -> str:
    if not facts.leader_boot_id or facts.boot_id != facts.leader_boot_id:
        return ""
    return f"the control plane's leader runs on its machine{_so_it_lives(facts.node)}"


def _replica_there(facts: MachineFacts) -> str:
    for replica in facts.replicas:
        if facts.runs(replica):
            return f"the replica {replica.name} runs on its machine{_so_it_lives(facts.node)}"
    return ""


def _member_there(facts: MachineFacts) -> str:
    for member in facts.members:
        if member.answers and facts.hosts(member):
            return f"an etcd member is responding on its machine{_so_it_lives(facts.node)}"
    return ""


def _so_it_lives(node: str) -> str:
    return (
        ", so the machine is alive. Check the agent there (journalctl -u novacron-agent on "
        f"{node}); if the machine is off by now, confirm it: novacron node confirm-off {node}"
    )


def _quorum(facts: MachineFacts) -> str:
    """Guard a machine with a member that only the other members may still reach."""
    others = [member for member in facts.members if not facts.hosts(member)]
    answering = sum(each.answers for each in others)
    if len(others) == len(facts.members):
        unknown = [each.address for each in others if each.answers and each.resolved is None]
        if not unknown or answering - 1 > len(others) // 2:
            return ""
        return (
            f"the name of the etcd member {unknown[0]} cannot be resolved: if it runs on this "
            "machine, etcd would lose quorum. Repair DNS, or use IP addresses in etcd's endpoints"
        )
    if answering > len(facts.members) // 2:
        return ""
    return (
        f"its machine hosts an etcd member, and only {answering} of {len(facts.members)} members "
        "respond elsewhere: without it, etcd would lose quorum. Repair etcd first: novacron "
        "cluster members"
    )


MACHINE_RULES: tuple[Rule[MachineFacts], ...] = (
    Rule("leader_there", _leader_there),
    Rule("replica_there", _replica_there),
    Rule("member_there", _member_there),
    Rule("quorum", _quorum),
    Rule("slow_store", _slow, lifted=True, passes=True),
)

# Rules on the results of other nodes.


def _alive(facts: ProbeFacts) -> str:
    for name, reached in sorted(facts.results.items()):
        if reached is Reached.NOTHING:
            continue
        return (
            f"its machine is alive, and only its agent is unreachable: it {reached.value} "
            f"connections from {name}. Check the agent (journalctl -u novacron-agent on "
            f"{facts.node}); to power off the machine and its VMs: novacron node fence "
            f"{facts.node}"
        )
    return ""


def _unseen(facts: ProbeFacts) -> str:
    needed = witnesses_needed(facts.nodes)
    if len(facts.results) >= needed:
        return ""
    others = "one other node has" if needed == 1 else f"{needed} other nodes have"
    return (
        f"{others} to confirm that it is unreachable, and {len(facts.results) or 'none'} could "
        f"check. Check the machine; to fence it: novacron node fence {facts.node}"
    )


PROBE_RULES: tuple[Rule[ProbeFacts], ...] = (
    Rule("machine_alive", _alive, lifted=True),
    Rule("no_witness", _unseen, lifted=True),
)
