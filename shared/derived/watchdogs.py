"""Derives from a node's record whether its watchdog would fence it. Pure."""

from __future__ import annotations

from shared.derived.maintenance import is_under_update
from shared.model import Node, NodeState
from shared.parts.node_power import WatchdogState

# A report has one of these reasons once the leader has told the daemon.
SHUT_DOWN = "the cluster is shut down"
PARTNER_UPDATED = "a partner is being updated, and too few others remain"


def hands_off_cause(node: Node) -> str:
    is_updated = is_under_update(node)
    return "the node is being updated" if is_updated else "the node is cordoned with --hands-off"


def watchdog_standing(node: Node) -> tuple[WatchdogState, str]:
    """Return the state of the node's watchdog, and why. The last report may predate a change."""
    watchdog = node.watchdog
    if watchdog is None or not watchdog.enabled:
        return WatchdogState.DISABLED, "it is not enabled"
    if node.hands_off:
        return WatchdogState.PAUSED, hands_off_cause(node)
    if (until := watchdog.paused_until) is not None:
        return WatchdogState.PAUSED, f"it is paused until {until:%Y-%m-%d %H:%M} UTC"
    if watchdog.report.why == SHUT_DOWN:
        return WatchdogState.PAUSED, SHUT_DOWN
    if node.state is not NodeState.READY:
        return WatchdogState.FAULTY, "the node is not connected"
    is_paused = watchdog.report.state in (WatchdogState.DISABLED, WatchdogState.PAUSED)
    if is_paused and watchdog.report.why != PARTNER_UPDATED:
        return WatchdogState.IDLE, "its daemon has not confirmed the last change yet"
    return watchdog.report.state, watchdog.report.why


def is_disarmed(node: Node) -> bool:
    """Return whether the daemon has obeyed a setting that keeps it disarmed."""
    watchdog = node.watchdog
    if watchdog is None or node.is_off or not (watchdog.tested_device or watchdog.report.is_armed):
        return True
    report = watchdog.report
    if report.is_armed:
        return False
    is_paused = watchdog.paused_until is not None
    if is_paused and report.pause == watchdog.paused_until:
        return True
    is_wanted = is_paused or node.hands_off or not watchdog.enabled or report.why == SHUT_DOWN
    return is_wanted and not report.may_arm


def partner_names(node: Node) -> tuple[str, ...]:
    partners = () if node.watchdog is None else node.watchdog.report.partners
    return tuple(partner.id.partition("@")[0] for partner in partners)
