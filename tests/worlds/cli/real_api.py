"""Runs command lines against the real API of a ``World``, with its identity provider."""

from __future__ import annotations

import asyncio
import re
from datetime import timedelta
from email.utils import format_datetime

from tests.worlds.api.logins import Logins
from tests.worlds.cli.fake_api import Cli, FakeApi, FakeTerminal, Reply


class RealApi(FakeApi):
    """Passes requests on to a ``World``. ``instead`` are replies for the next requests."""

    def __init__(self):
        super().__init__()
        self.world = Logins()
        self.instead = []
        self.loop = asyncio.new_event_loop()
        self.loop.run_until_complete(self.world.rotate())
        self._client = self.world.client(token=None)

    def answer(self, request):
        self.requests.append(request)
        if self.instead:
            return self.instead.pop(0)
        sending = self._client.request(
            request.method,
            request.path,
            params=request.query,
            headers=request.headers,
            content=request.body,
        )
        answer = self.loop.run_until_complete(sending)
        headers = {
            "Content-Type": answer.headers.get("content-type", ""),
            "Date": format_datetime(self.world.clock.at, usegmt=True),
        }
        return Reply(answer.content, answer.status_code, headers)


class PersonsTerminal(FakeTerminal):
    """Has the world's time. In each sleep the next of ``steps`` happens, with the shown code."""

    def __init__(self, world, *steps, typed=()):
        super().__init__(typed=typed)
        self.world = world
        self.steps = list(steps)
        self.sleeps = []

    def now(self):
        return self.world.clock.at

    def sleep(self, seconds):
        super().sleep(seconds)
        self.sleeps.append(seconds)
        self.world.clock.at += timedelta(seconds=seconds)
        if self.steps:
            self.steps.pop(0)(re.findall(r"CODE-\d+", self.stderr)[-1])


class Person(Cli):
    """Somebody with a home of their own, who has not logged in."""

    def __init__(self, api, files, home):
        super().__init__(api, files, home)
        del self.environ["NOVACRON_TOKEN"]

    def run(self, *arguments, terminal=None, steps=(), typed=()):
        terminal = terminal or PersonsTerminal(self.api.world, *steps, typed=typed)
        return super().run(*arguments, terminal=terminal)

    def does(self, line, *more, **how):
        """Run a command line that has to succeed, and return its stdout."""
        assert self.run(*line.split(), *more, **how) == 0, self.stderr
        return self.stdout

    def fails(self, status, line, *more, **how):
        """Run a command line that has to fail with a status, and return its stderr."""
        assert self.run(*line.split(), *more, **how) == status, self.stdout + self.stderr
        return self.stderr
