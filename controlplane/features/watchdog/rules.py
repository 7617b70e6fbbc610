"""Decides whether a node should be armed, and whether its partners prove its reset. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import datetime
from functools import partial

from controlplane.features.watchdog.partners import PARTNERS_MIN
from novacron_watchdog.lease import ids_of
from novacron_watchdog.messages import State, Status, Testimony, name_of, reset_within_s
from shared.derived.watchdogs import PARTNER_UPDATED, hands_off_cause
from shared.journals.fencing import Hold
from shared.model import Node
from shared.parts.node_power import NodeWatchdog, WatchdogState

# A node that lives gets an answer every two seconds.
ALIVE_S = 8.0
# Less than the time between two polls.
SETTLE_S = 1.0

Standing = tuple[WatchdogState, str]
Testimonies = Mapping[str, Testimony]


def reason_to_disarm(
    node: Node, watchdog: NodeWatchdog, *, protects_a_vm: bool, loses_partner: bool = False
) -> Standing | None:
    """Return why the records keep a node disarmed, apart from a pause."""
    if not watchdog.enabled:
        return WatchdogState.DISABLED, "it is not enabled"
    if not watchdog.is_tested:
        return WatchdogState.FAULTY, (
            "its device has changed, or has failed to reset the node. Test it: novacron node "
            f"watchdog test {node.name}"
        )
    if node.hands_off:
        return WatchdogState.PAUSED, hands_off_cause(node)
    if loses_partner:
        return WatchdogState.PAUSED, PARTNER_UPDATED
    if not protects_a_vm:
        return WatchdogState.IDLE, "no VM of the node would restart elsewhere"
    return None


def standing(
    disarm: Standing | None,
    paused_until: datetime | None,
    status: Status,
    reachable: Collection[str],
) -> Standing:
    """Return whether a failover would work now, or why not. ``reachable`` daemons can be asked."""
    state = status["state"]
    partners = [] if state is None else ids_of(state["partners"])
    if status["expiry"] is not None:
        return WatchdogState.FAULTY, f"it has expired: {status['expiry']['reason']}"
    if former := _names(status["awaited"]):
        return WatchdogState.FAULTY, (
            f"it stays armed until one of {former} answers, and expires if none does in time"
        )
    if disarm is not None and disarm[0] is not WatchdogState.IDLE:
        return disarm
    if paused_until is not None:
        return WatchdogState.PAUSED, f"it is paused until {paused_until:%Y-%m-%d %H:%M} UTC"
    if status["fault"] or status["stopping"]:
        return WatchdogState.FAULTY, status["fault"] or "novacron-watchdog is stopping"
    if len(partners) < PARTNERS_MIN:
        return WatchdogState.FAULTY, too_few_partners(len(partners))
    if silent := _names(set(partners) - set(status["confirmed"])):
        return WatchdogState.FAULTY, (
            f"it gets no answer from {silent}. Check novacron-watchdog, its key and the firewall "
            "there"
        )
    if away := _names(set(partners) - set(reachable)):
        return WatchdogState.FAULTY, f"the control plane cannot reach its partner {away}"
    if disarm is not None:
        return disarm
    if state is None or not state["armed"]:
        return WatchdogState.FAULTY, "it has not armed yet"
    return WatchdogState.ARMED, ""


def is_settling(status: Status) -> bool:
    """Return whether a node's state is so new that its partners cannot have confirmed it."""
    state = status["state"]
    return state is not None and status["now"] - state["number"] / 1000 < SETTLE_S


def too_few_partners(count: int) -> str:
    return (
        f"it needs {PARTNERS_MIN} partners, and has {count}. Install novacron-watchdog on more "
        "nodes (agent_watchdog), or add an arbiter"
    )


def newest_state(testimonies: Testimonies) -> State | None:
    states = (testimony["state"] for testimony in testimonies.values())
    return max(filter(None, states), key=lambda state: state["number"], default=None)


def manual_hold(node: str, code: str, cause: str) -> Hold:
    remedy = f"Make sure that it is off, then confirm it: novacron node confirm-off {node}"
    return Hold(code=code, why=f"{cause}. {remedy}", for_person=True)


def doubt(node: str, asked: Collection[str], testimonies: Testimonies) -> Hold | None:
    """Return why the testimonies, by partner, do not show a reset; ``asked`` are their ids."""
    manual = partial(manual_hold, node)
    state = newest_state(testimonies)
    partners = list(asked) if state is None else ids_of(state["partners"])
    heard = [id_ for id_, told in testimonies.items() if told["state"] is not None]
    if alive := _names([id_ for id_ in heard if testimonies[id_]["silent_s"] < ALIVE_S]):
        why = (
            f"its machine is alive: it still sends heartbeats to {alive}. Check the agent "
            f"(journalctl -u novacron-agent on {node})"
        )
        return Hold(code="machine_alive", why=why, for_person=True)
    if not partners or (state is not None and not state["armed"]):
        return manual("watchdog_disarmed", "its watchdog was not armed")
    if missing := _names(set(partners) - set(testimonies)):
        return manual("partner_unreachable", f"its partner {missing} is unreachable")
    if rebooted := _names(set(partners) - set(heard)):
        return manual("partner_rebooted", f"its partner {rebooted} has rebooted since")
    assert state is not None, "some partner has heard from the node"
    if behind := _names([id_ for id_ in partners if testimonies[id_]["state"] != state]):
        return manual("partner_behind", f"its partner {behind} has missed that it armed")
    if any(testimonies[id_]["silent_s"] < reset_within_s(state) for id_ in partners):
        why = f"its reset by watchdog is certain after {reset_within_s(state)} s without heartbeats"
        return Hold(code="watchdog_running", why=why)
    return None


def is_unchanged(first: Testimonies, second: Testimonies) -> bool:
    """Return whether no partner has answered the node between two rounds of questions.

    The silences of the first round then all last until the second one began, so they have a common
    interval, whatever the leader's clock does.
    """
    state = newest_state(first)
    return state is not None and all(
        id_ in second and second[id_]["stamp"] == first[id_]["stamp"]
        for id_ in ids_of(state["partners"])
    )


def _names(ids: Collection[str]) -> str:
    *others, last = sorted(map(name_of, ids)) or [""]
    return f"{', '.join(others)} and {last}" if others else last
