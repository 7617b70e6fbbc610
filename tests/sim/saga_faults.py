"""Injects failures, repetitions and cancellations into a saga's steps and undos."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.feature_loader import FeatureLoader
from controlplane.registry import SAGAS
from controlplane.sagas.context import Act, Done, Outcome, Step, StepContext, StepFailed
from shared.derived.problems import problem
from tests.sim.components.process import outside
from tests.sim.saga_world import Disturb, SagaWorld

# What disturbs a step: each makes another action (or undo) of one.

INJECTED = problem("injected", "a test has failed this step")
Wrap = Callable[[SagaWorld, Act], Act]


def at_step(kind: str, step: str, action: Wrap) -> Disturb:
    """Have a step of a saga act otherwise."""
    return lambda world: _changed(
        kind,
        lambda each: (
            replace(each, action=action(world, each.action)) if each.name == step else each
        ),
    )


def at_every_undo(kind: str, undo: Wrap) -> Disturb:
    return lambda world: _changed(
        kind,
        lambda each: each if each.undo is None else replace(each, undo=undo(world, each.undo)),
    )


def both(one: Disturb, other: Disturb) -> Disturb:
    @contextmanager
    def enter(world: SagaWorld) -> Iterator[None]:
        with one(world), other(world):
            yield

    return enter


@contextmanager
def _changed(kind: str, change: Callable[[Step], Step]) -> Iterator[None]:
    """Have leaders run a saga with changed steps; changes within this block add to these."""
    changed = replace(SAGAS[kind], steps=tuple(map(change, SAGAS[kind].steps)))
    with (
        patch.dict(SAGAS, {kind: changed}),
        patch.object(FeatureLoader, "saga", lambda _, wanted: SAGAS[wanted]),
    ):
        yield


def twice(world: SagaWorld, act: Act) -> Act:
    """The engine looks again before what the first look answered is committed."""

    async def look_twice(context: StepContext) -> Outcome:
        await act(context)
        return await act(context)

    return look_twice


def fails_at_once(world: SagaWorld, act: Act) -> Act:
    return _fails_once(world, act, at_its_end=False)


def fails_after_its_effect(world: SagaWorld, act: Act) -> Act:
    return _fails_once(world, act, at_its_end=True)


def cancelled_at_once(asked: list[bool]) -> Wrap:
    return lambda world, act: _cancelled(world, act, asked, at_its_end=False)


def cancelled_at_its_end(asked: list[bool]) -> Wrap:
    return lambda world, act: _cancelled(world, act, asked, at_its_end=True)


def meanwhile(happens: Callable[[SagaWorld], Coroutine[Any, Any, None]]) -> Wrap:
    """Have something happen beside a step, from its first look on."""

    def beside(world: SagaWorld, act: Act) -> Act:
        begun: list[asyncio.Task[None]] = []

        async def look(context: StepContext) -> Outcome:
            if not begun:
                # Not in the leader's process: it may die meanwhile.
                begun.append(outside(happens(world), "meanwhile"))
            return await act(context)

        return look

    return beside


def _fails_once(world: SagaWorld, act: Act, *, at_its_end: bool) -> Act:
    failed: list[bool] = []

    async def fail(context: StepContext) -> Outcome:
        outcome = None if not at_its_end else await act(context)
        if not failed and (outcome is None or isinstance(outcome, Done)):
            failed.append(True)
            raise StepFailed(INJECTED)
        return outcome or await act(context)

    return fail


def _cancelled(world: SagaWorld, act: Act, asked: list[bool], *, at_its_end: bool) -> Act:
    async def cancel(context: StepContext) -> Outcome:
        outcome = None if not at_its_end else await act(context)
        if not asked and (outcome is None or isinstance(outcome, Done)):
            asked.append(await world.cancel())
        return outcome or await act(context)

    return cancel
