"""Tests a node's power devices: powers the empty node off, sees which nodes become unreachable.

The mapping is proven when exactly this node becomes unreachable. Whatever happens, the node is
switched on again; a new leader resumes where the last one stopped.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta

from controlplane.commands.node.fencing import off_limit
from controlplane.commands.node.power_trial import POWER_TEST, answered, left_off, proven
from controlplane.commands.sagas import Effect, unchanged
from controlplane.power.answers import names_of_off
from controlplane.power.port import PowerFailed
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
)
from controlplane.sagas.fence_facts import machine_hold
from shared.derived.problems import problem
from shared.model import Node, NodeState, StepState

# Parameters.

# A node is marked unreachable after about 10 s.
UNREACHABLE_LIMIT = timedelta(seconds=60)
# Other nodes that were switched off at the same moment are recorded as unreachable by then.
OTHERS_LIMIT = timedelta(seconds=10)
ON_LIMIT = timedelta(minutes=10)
# Many devices lock an account whose password is wrong too often.
RETRY_S = 10.0

# Actions and their undo.


async def _begin(context: StepContext) -> Outcome:
    """Refuse the test on a machine that the control plane needs, and for a device that says "off".

    The node is connected, so such a device belongs to another machine.
    """
    node = _node(context)
    if (why := await machine_hold(context, node)) is not None:
        raise StepFailed(problem("machine_needed", why))
    try:
        power_states = await context.parts.fencing.power.status(node)
    except PowerFailed as failed:
        raise StepFailed(problem(failed.code, str(failed))) from failed
    if wrong := names_of_off(node.power, power_states):
        raise StepFailed(
            problem(
                "wrong_machine",
                f"{node.name} is connected, but its devices report it as off: {wrong}. Check "
                "cables, addresses and plugs, and remove devices that it does not need",
            )
        )
    return Done(answered(power_states))


async def _off(context: StepContext) -> Outcome:
    try:
        await context.parts.fencing.power.off(_node(context))
    except PowerFailed as failed:
        raise StepFailed(problem(failed.code, str(failed))) from failed
    return Done(unchanged)


async def _watch(context: StepContext) -> Outcome:
    """Wait until the node is unreachable, and check whether any other node is too."""
    node, now = _node(context), context.parts.clock.now()
    others = [
        stored.record.name
        for stored in context.state.nodes.values()
        if stored.record.id != node.id
        and stored.record.state is NodeState.SILENT
        and stored.record.state_since >= context.operation.created_at
    ]
    if others:
        raise StepFailed(
            problem(
                "other_nodes_silent",
                f"{', '.join(sorted(others))} became unreachable during the test: the devices of "
                f"{node.name} may control them, too. Check cables and addresses, then try again",
            )
        )
    if node.state is NodeState.READY:
        if context.is_over_limit(UNREACHABLE_LIMIT):
            raise StepFailed(
                problem(
                    "wrong_machine",
                    f"the power devices report {node.name} as off, but its agent is connected: "
                    "they control another machine. Check cables and addresses",
                )
            )
        return Waits(f"{node.name} is still connected")
    if now - node.state_since < OTHERS_LIMIT:
        return Waits("checking whether other nodes become unreachable")
    if missing := context.unconnected():
        return Waits(f"not connected yet: {missing}")
    return Done(unchanged)


async def _on(context: StepContext) -> Outcome:
    return await _switch_on(context, proven)


async def _on_again(context: StepContext) -> Outcome:
    return await _switch_on(context, unchanged)


# The workflow.

POWER_TESTING = Saga(
    kind=POWER_TEST,
    steps=(
        Step(name="begin", action=_begin, why="it changes nothing"),
        Step(name="off", action=_off, undo=_on_again),
        Step(name="watch", action=_watch, why="it changes nothing"),
        Step(name="on", action=_on, why="the last step"),
    ),
)

# Parts of the actions.


def _node(context: StepContext) -> Node:
    """Return the node. Raises StepFailed if it was removed."""
    stored = context.state.nodes.get(context.operation.target)
    if stored is None:
        raise StepFailed(problem("not_found", "the node was removed"))
    return stored.record


def _may_off_arrive(context: StepContext) -> bool:
    """Return whether the devices may have got an "off" that they have not confirmed."""
    begin, _, watch, _ = context.operation.steps
    has_leader_changed = begin.at is not None and begin.at < context.parts.since
    return watch.state is StepState.PENDING or has_leader_changed


async def _switch_on(context: StepContext, effect: Effect) -> Outcome:
    """Switch the node on, and try again for a while if the devices fail."""
    stored = context.state.nodes.get(context.operation.target)
    if stored is None:
        return Done(unchanged)
    delay = off_limit(stored.record) if _may_off_arrive(context) else timedelta()
    if delay and not context.is_over_limit(delay):
        return Waits("an unconfirmed power-off may still be in progress")
    try:
        await context.parts.fencing.power.on(stored.record)
    except PowerFailed as failed:
        if context.is_over_limit(delay + ON_LIMIT):
            return Done(left_off(str(failed)))
        await asyncio.sleep(RETRY_S)
        return Waits(str(failed))
    return Done(effect)
