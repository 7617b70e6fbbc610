"""Fences an unreachable node: powers it off so that its VMs can restart elsewhere, then on again.

An unreachable node may still run its guests. The saga waits until no rule in
``controlplane/fencing/`` forbids fencing (such a veto is a *hold*), and then uses the node's power
devices. If the node returns first, the saga powers on any supply that it has already cut.

Invariants:

- The saga records the node as off only after its power devices have confirmed that.
- Each power-off attempt is recorded with a deadline before it starts. Power-on waits for the
  deadlines of unfinished attempts, so a delayed "off" from a dead leader cannot hit the next boot.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.node.fencing import (
    FENCE,
    WAS_RESET,
    WRONG_MACHINE,
    begin_off,
    journal_of,
    last_attempt,
    note_fault,
    note_hold,
    note_switched,
    nothing_left,
    off_limit,
    one_supply,
    overtaken,
    stays_off,
    switched_off,
    switched_on,
)
from controlplane.commands.sagas import Effect, UpdateJournal, unchanged
from controlplane.power.port import PowerFailed
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.fence_facts import find_hold, time_until_probes_s, would_unblock_a_vm
from shared.derived.maintenance import is_shut_down
from shared.derived.problems import problem
from shared.journals.fencing import FenceJournal, Hold
from shared.model import Node, NodeState
from shared.parts.node_power import OffProof

log = logging.getLogger(__name__)

# Parameters.

# Intervals at which a hold is checked again; the longer one if only an operator can lift the hold.
POLL_PERIOD_S = 1.0
OPERATOR_POLL_PERIOD_S = 10.0
# If the probes are due within this time, the step sleeps until then. It is longer than the time
# between two checks of a hold: one poll period here, and one in the engine.
PROBES_DUE_S = 2.5
# Keeps that sleep from ending just too early: the loop's timers do not use the records' clock.
TIMER_MARGIN_S = 0.02
# A hold with the same code but a new text, such as an updated count, is rewritten only this often.
HOLD_REWRITE_INTERVAL = timedelta(seconds=30)
# Pauses after a failure of the power devices: short at first, long after five minutes. Many devices
# lock an account after repeated logins with a wrong password.
RETRY = timedelta(seconds=10)
RETRY_LATE_AFTER = timedelta(minutes=5)
RETRY_LATE = timedelta(minutes=2)
# An attempt with less time until its deadline would be cut short, so a new attempt is recorded.
ATTEMPT_TIME_MIN = timedelta(seconds=60)
# A node has really returned once it has been ready this long. A node that connected just before it
# lost power is recorded as unreachable again sooner.
RETURNED_AFTER = timedelta(seconds=20)
# The largest assumed clock skew between two replicas.
CLOCK_SKEW_MAX = timedelta(seconds=5)
ON_LIMIT = timedelta(minutes=10)
OFF_STEP = "off"
_AUTOMATIC = (OffProof.DEVICE, OffProof.WATCHDOG)
SHUT_DOWN = "the cluster is shut down"
NO_DEVICES = "the node no longer has power devices"

# Actions, in the order of the steps.


async def _poll(context: StepContext) -> Outcome:
    """Wait until no rule forbids fencing. An operator's request fails instead of waiting."""
    journal, node = journal_of(context.operation), _node(context)
    why = _reason_to_skip(context, node)
    if why or node is None:
        return _nothing_left(journal, why)
    due_s = 0.0 if journal.asked else time_until_probes_s(context, node)
    if 0 < due_s <= PROBES_DUE_S and await _pause(context, due_s + TIMER_MARGIN_S):
        return Waits("the records have changed")
    hold = await find_hold(context, node)
    if why := _reason_to_skip(context, _node(context)):  # The checks have taken seconds.
        return _nothing_left(journal, why)
    if hold is None:
        log.warning("fencing %s, which has been unreachable since %s", node.name, node.state_since)
        return Done(begin_off)
    if journal.asked:
        return _nothing_left(journal, hold.why)
    return await _wait_on_hold(context, node, hold)


async def _off(context: StepContext) -> Outcome:
    """Power the node off. Repeating this step is harmless."""
    journal, node = journal_of(context.operation), _node(context)
    now = context.parts.clock.now()
    if not journal.over and _was_reset(node):
        return Done(overtaken)
    if journal.over or node is None or node.is_off:
        return Done(unchanged)
    if node.state is NodeState.READY:
        if now - node.state_since < RETURNED_AFTER:
            return Waits(f"{node.name} is online again")
        return Done(nothing_left("the node is online again"))
    if node.power is None or not node.power.devices:
        return Done(nothing_left(NO_DEVICES))
    if (left := _attempt_time_left(context, node)) > ATTEMPT_TIME_MIN:
        return await _switch_off(context, node, left.total_seconds())
    # The last attempt has failed or was another leader's, or the node has answered in between.
    # Check the rules again before a new attempt.
    if not journal.asked and is_shut_down(context.state.cluster()):
        return Done(nothing_left(SHUT_DOWN))
    failed = bool(journal.fault) and not journal.term
    if failed and journal.asked:
        return Done(nothing_left(journal.fault))
    retry = RETRY_LATE if context.is_over_limit(RETRY_LATE_AFTER) else RETRY
    if failed and now - context.operation.updated_at < retry:
        return Waits(journal.fault)
    hold = await find_hold(context, node)
    return Writes(begin_off) if hold is None else await _wait_on_hold(context, node, hold)


async def _on(context: StepContext) -> Outcome:
    """Power the node on again, unless its settings or an operator forbid that."""
    journal, node = journal_of(context.operation), _node(context)
    if node is not None and node.state is NodeState.READY and journal.off_until is not None:
        return await _supplies_on(context, node)
    if journal.over or node is None or not (node.is_off or journal.is_overtaken):
        return Done(unchanged)
    if journal.is_overtaken and journal.switched == ():
        return Done(unchanged)
    if node.power is None or not node.power.on_again:
        return Done(stays_off("its power settings keep it off (on_again)"))
    if node.is_off and (node.off is None or node.off.proof not in _AUTOMATIC):
        return Done(
            stays_off("an administrator confirmed that it is off, and may be working on it")
        )
    if node.hands_off:
        return Done(stays_off("it is cordoned with --hands-off"))
    if not journal.asked and is_shut_down(context.state.cluster()):
        return Waits(SHUT_DOWN)
    return await _switch_on(context, node, switched_on, stays_off)


# The workflow.

FENCING = Saga(
    kind=FENCE,
    steps=(
        # The point of no return: once the devices are called, only they know whether the node is
        # off.
        Step(name="look", action=_poll, why="it changes nothing", no_return=True),
        Step(name=OFF_STEP, action=_off, why="a node that was switched off stays off until `on`"),
        Step(name="on", action=_on, why="the last step"),
    ),
)

# Parts of the actions.


def _node(context: StepContext) -> Node | None:
    stored = context.state.nodes.get(context.operation.target)
    return None if stored is None else stored.record


def _was_reset(node: Node | None) -> bool:
    return node is not None and node.off is not None and node.off.proof is OffProof.WATCHDOG


def _reason_to_skip(context: StepContext, node: Node | None) -> str:
    """Return why fencing is no longer needed or possible; empty if it should proceed."""
    if node is None:
        return "the node was removed"
    if node.is_off:
        return WAS_RESET if _was_reset(node) else "the node was confirmed off"
    if node.state is NodeState.READY:
        return "the node is online again"
    if node.power is None or not node.power.devices:
        return NO_DEVICES
    if not journal_of(context.operation).asked and is_shut_down(context.state.cluster()):
        return SHUT_DOWN
    if not journal_of(context.operation).asked and not would_unblock_a_vm(context.state, node):
        return "no VM could run elsewhere without the node"
    return ""


def _nothing_left(journal: FenceJournal, why: str) -> Outcome:
    """End the saga without fencing. An operator's request fails, so that the reason is shown."""
    if journal.asked:
        raise StepFailed(problem("not_switched_off", why))
    return Done(nothing_left(why))


async def _wait_on_hold(context: StepContext, node: Node, hold: Hold) -> Outcome:
    """Record a changed hold, or else sleep: checking the rules may query etcd and other nodes."""
    before, updated_at = journal_of(context.operation).hold, context.operation.updated_at
    is_old = context.parts.clock.now() - updated_at > HOLD_REWRITE_INTERVAL
    if before is None or before.code != hold.code or (before != hold and is_old):
        if hold.for_person:
            log.warning("%s is not fenced: %s", node.name, hold.why)
        return Writes(note_hold(hold))
    await _pause(context, OPERATOR_POLL_PERIOD_S if hold.for_person else POLL_PERIOD_S)
    return Waits(hold.why)


def _attempt_time_left(context: StepContext, node: Node) -> timedelta:
    """Return the time until the deadline of the current power-off attempt.

    Returns zero if the attempt is not this leader's, or the node's state has changed since it
    began.
    """
    journal = journal_of(context.operation)
    started_at = last_attempt(journal)
    if journal.term != context.parts.fencing.term or journal.off_until is None:
        return timedelta()
    if started_at is None or node.state_since > started_at:
        return timedelta()
    return journal.off_until - context.parts.clock.now()


async def _switch_off(context: StepContext, node: Node, limit_s: float) -> Outcome:
    """Power the node off, but abort if the node is recorded as ready again, or as reset.

    An open session does not count: the session of a crashed machine stays open for seconds.
    """
    power, journal = context.parts.fencing.power, journal_of(context.operation)
    asked = _without_old_answers(node, journal)

    async def note(devices: Collection[str]) -> None:
        """Record devices before switching them, so that later leaders can trust their "off"."""
        if not set(devices) <= set(journal.said_on):
            effect = note_switched(devices)
            await context.parts.submit(
                UpdateJournal(operation_id=context.operation.id, step=OFF_STEP, effect=effect)
            )

    switching = asyncio.ensure_future(
        fault_of(lambda: power.off(asked, journal.said_on, note), limit_s)
    )
    try:
        while not switching.done():
            if _is_online(context):
                return Waits(f"{node.name} is online again")
            if _was_reset(_node(context)):
                return Done(overtaken)
            await asyncio.wait({switching}, timeout=POLL_PERIOD_S)
    finally:
        switching.cancel()
        await asyncio.wait({switching})
    fault = switching.result()
    if not fault and _is_online(context):
        fault = f"{WRONG_MACHINE} (novacron node power show {node.name})"
    if not fault:
        return Done(switched_off(node.boot_id))
    log.warning("%s could not be powered off: %s", node.name, fault)
    return Writes(note_fault(fault))


def _without_old_answers(node: Node, journal: FenceJournal) -> Node:
    """Return the node without the stored "on" answers that its return has made unreliable.

    If the node answered after devices were switched off, those devices may control another machine,
    which has been off since. Their "off" proves nothing until they have reported "on" again.
    """
    power, switched = node.power, journal.switched
    if power is None or not journal.has_returned:
        return node
    answers = tuple(
        answer
        for answer in power.answers
        if not answer.is_on or (switched is not None and answer.device not in switched)
    )
    return replace(node, power=replace(power, answers=answers))


def _is_online(context: StepContext) -> bool:
    node = _node(context)
    return node is not None and node.state is NodeState.READY


async def _supplies_on(context: StepContext, node: Node) -> Outcome:
    """Power on the supplies that were cut before the node returned and fencing was aborted.

    Otherwise a node with two supplies could be left running on one, without redundancy.
    """
    if node.power is None or not node.power.devices or node.hands_off:
        return Done(unchanged)
    journal, now = journal_of(context.operation), context.parts.clock.now()
    if journal.switched == ():
        return Done(unchanged)
    is_foreign = journal.term not in ("", context.parts.fencing.term)
    if is_foreign and journal.off_until is not None and now < journal.off_until + CLOCK_SKEW_MAX:
        return Waits("the previous leader's fencing attempt may still be in progress")
    return await _switch_on(context, node, unchanged, one_supply)


async def _switch_on(
    context: StepContext, node: Node, effect: Effect, failed: Callable[[str], Effect]
) -> Outcome:
    """Power the node on, retrying for ``ON_LIMIT``; then commit ``effect``, or else ``failed``."""
    journal = journal_of(context.operation)
    late = journal.late_until
    if late is not None and context.parts.clock.now() < late + CLOCK_SKEW_MAX:
        return Waits("a fencing attempt may still be in progress")
    power, limit_s = context.parts.fencing.power, off_limit(node).total_seconds()
    fault = await fault_of(lambda: power.on(node, journal.switched), limit_s)
    if not fault:
        return Done(effect)
    if context.is_over_limit(ON_LIMIT):
        return Done(failed(f"its power devices failed to power it on: {fault}"))
    if fault != journal.fault:
        return Writes(note_fault(fault))
    await asyncio.sleep(RETRY.total_seconds())
    return Waits(fault)


async def fault_of(call: Callable[[], Awaitable[None]], limit_s: float) -> str:
    """Call the power devices, and return the error message; empty on success."""
    try:
        async with asyncio.timeout(limit_s):
            await call()
    except PowerFailed as failed:
        return str(failed)
    except TimeoutError:
        return (
            f"its power devices have not responded in {limit_s:.0f} s: check them (novacron node "
            "power show)"
        )
    return ""


async def _pause(context: StepContext, limit_s: float) -> bool:
    """Wait for ``limit_s``. Return True early if the saga's or the node's record changes."""
    seen, node = context.operation, _node(context)
    loop = asyncio.get_running_loop()
    end_s = loop.time() + limit_s
    while (left_s := end_s - loop.time()) > 0:
        await asyncio.sleep(min(POLL_PERIOD_S, max(left_s, TIMER_MARGIN_S)))
        stored = context.state.operations.get(seen.id)
        if stored is None or stored.record is not seen or _node(context) is not node:
            return True
    return False
