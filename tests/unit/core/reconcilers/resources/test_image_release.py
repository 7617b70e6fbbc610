"""Tests when an image becomes usable, and when waiting for it ends."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from controlplane.commands.transaction import Command
from controlplane.reconcilers.cluster.deadlines import ExpireOperations
from controlplane.reconcilers.resources.image_release import ReleaseImages
from shared.model import Operation, OperationState
from shared.records.images import ImageState
from tests.worlds.commands.images import Library
from tests.worlds.core.term_parts import term_parts

R = TypeVar("R")


class Term(Library):
    """A leader's images, and the replicas that are registered."""

    def __init__(self, *replicas: str) -> None:
        super().__init__()
        self.replicas = set(replicas)
        applier, agent_sessions = cast(Any, self), cast(Any, self)
        self._release = ReleaseImages(
            term_parts(
                applier=applier, state=self.state, sessions=agent_sessions, clock=self.clock
            ),
            lambda: frozenset(self.replicas),
        )
        self._deadlines = ExpireOperations(
            term_parts(applier=applier, state=self.state, clock=self.clock)
        )

    async def submit(self, command: Command[R]) -> R:
        return self.apply(command)

    def refresh_replica_addresses(self) -> None:
        """No node waits for an image here."""

    async def settled(self) -> ImageState:
        """Return what the image is after a pass of each loop."""
        await self._deadlines.reconcile()
        await self._release.reconcile()
        return self.record().state


async def test_a_majority_has_to_have_it() -> None:
    term = Term("r1", "r2", "r3")
    term.register()
    assert await term.settled() is ImageState.WAITING
    term.apply(term.content("r1"))
    assert await term.settled() is ImageState.IMPORTING
    # One that is not there any more does not count, on either side.
    term.note("r4")
    assert await term.settled() is ImageState.IMPORTING
    term.replicas.remove("r3")
    assert await term.settled() is ImageState.IMPORTING
    term.note("r2")
    assert await term.settled() is ImageState.READY


async def test_an_import_goes_to_who_is_there() -> None:
    term = Term("r2", "r3")
    term.register(source="https://example.org/a")
    assert await term.settled() is ImageState.IMPORTING
    assert term.record().importer == "r2"


async def test_image_that_stays_incomplete_fails_after_a_day() -> None:
    for has_content in (False, True):
        term = Term("r1", "r2")
        operation_id = term.register()
        if has_content:
            term.apply(term.content())
        term.age(hours=23)
        assert await term.settled() in (ImageState.WAITING, ImageState.IMPORTING)
        term.age(hours=2)
        assert await term.settled() is ImageState.FAILED
        ended = term.ended(operation_id)
        assert (ended.state, ended.error) == (OperationState.FAILED, term.record().fault)
        assert ended.error is not None
        assert ended.error.code == "deadline_exceeded"


async def test_image_awaited_before_a_restore_fails() -> None:
    term = Term("r1", "r2")
    operation_id = term.register()
    term.state.remove(Operation, operation_id)
    assert await term.settled() is ImageState.FAILED
    fault = term.record().fault
    assert fault is not None
    assert fault.code == "restored"
    # What had come is copied on, and ends as any other.
    term = Term("r1", "r2")
    operation_id = term.register()
    term.apply(term.content())
    term.state.remove(Operation, operation_id)
    assert await term.settled() is ImageState.IMPORTING
    term.age(hours=25)
    assert await term.settled() is ImageState.FAILED
    term.note("r2")
    assert await term.settled() is ImageState.READY
