"""Ties a request's idempotency key and If-Match to the command that its use case commits.

A use case commits its command with ``context.execute``. During a request this is a
``ConditionalWrite``, so that no use case can forget the preconditions. One request commits one
command: a key identifies one change, and a second command would get the result of the first.
"""

from __future__ import annotations

from controlplane.commands.preconditions import Conditional, Expected, RequestKey
from controlplane.commands.transaction import Command
from controlplane.services.context import Context, Result
from controlplane.services.dry_run import DryRun, check_level
from shared.errors import PreconditionFailed


class ConditionalWrite:
    """Replaces ``context.execute`` in one request: adds its idempotency key and If-Match.

    ``done``: the command was committed; ``replayed``: an earlier request with the key did it.
    """

    def __init__(
        self, context: Context, key: RequestKey | None = None, expected: Expected | None = None
    ) -> None:
        self._context = context
        self._key = key
        self._expected = expected
        self._used = False
        self.done = False
        self.replayed = False

    async def __call__(self, command: Command[Result]) -> Result:
        assert not self._used, "one request is one command"
        self._used = True
        conditional = Conditional(command=command, key=self._key, expected=self._expected)
        await check_level(self._context, conditional)
        decided = await self._context.execute(conditional)
        self.done, self.replayed = True, decided.replayed
        return decided.result

    async def prepare(self, command: Command[Result]) -> Result:
        """Commit a repeatable step before the request's command, under the same If-Match."""
        assert not self._used, "the request's command comes last"
        conditional = Conditional(command=command, expected=self._expected)
        return (await self._context.execute(conditional)).result

    def check(self, command: Command[Result]) -> None:
        """Raise what committing would raise now, before a side effect that precedes the commit."""
        rehearsal = DryRun(self._context.state, self._context.clock)
        rehearsal.decide(Conditional(command=command, key=self._key, expected=self._expected))

    def unconditional(self) -> Context:
        """Return the context for commands that can be repeated, and ignore the preconditions."""
        return self._context

    def split(self) -> tuple[Context, RequestKey | None]:
        """Return the context and the key of a request that makes many changes.

        Each one needs a ``carry_out`` with a key of its own, derived from this one. Raises
        PreconditionFailed for an If-Match, which is about one object.
        """
        assert not self._used, "one request is one command"
        self._used = True
        if self._expected is not None:
            raise PreconditionFailed("If-Match applies to a single object: omit it for a batch")
        return self._context, self._key
