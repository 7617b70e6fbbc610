"""Adds a company to the teams' load: sign-ons, lies, rights that end, and faults of its provider.

One step follows the other. After each, its people show all that they hold to every replica; after
the end of a right they do so again, just after the time within which that must count. This module
has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress

from controlplane.features.sign_on.schemas import NewProvider
from controlplane.features.sign_on.services.providers import create_provider
from controlplane.services.identity.accounts import LoginOrder, NewUser, create_user
from shared.errors import NovacronError, SignOnRefused
from shared.model import DEFAULT_TENANT
from shared.records.identity import Role
from tests.sign_on.own_provider import COMPANY
from tests.sim.cluster import SimCluster
from tests.sim.components.provider import FALSE_CLAIMS, FALSE_NONCES, QUICK_S, SLOW_S
from tests.sim.invariants.teams import REFUSED_AFTER_S
from tests.sim.observers.replay import Replay
from tests.sim.observers.sign_on_replay import TurnedAway
from tests.sim.virtual_loop import true_time_s
from tests.sim.workloads.company import (
    AT_DIRECTORY,
    JOINS,
    OF_THE_CLUSTER,
    OTHER_CLAIMS,
    PROGRAM,
    RULES,
    SIGN_ON,
    STAYS,
    STAYS_AT_DIRECTORY,
    WRONG_PASSWORD,
    Company,
    Held,
)
from tests.sim.workloads.sign_on_clients import HOME, OTHER_STATE, USED_CODE

STEP_S = (0.0, 6.0)
# Between two requests that come before the end of an upgrade.
EARLY_S = (10.0, 25.0)
# From the end of a right until its holder tries again.
AFTER_END_S = (REFUSED_AFTER_S + 0.01, REFUSED_AFTER_S + 2.0)
# What is left of a session or of a key that was moved into the past.
LEFT_S = (4.0, 12.0)
# Between two faults of the provider, and how long one lasts.
CALM_S, TROUBLE_S = (30.0, 150.0), (5.0, 45.0)
GUESSES = 8
# The teams have made their tenants by then, unless there are faults.
BEGIN_S = 5.0
# Guesses soon keep the last person of the directory out; the others can always sign on.
*SIGNING_ON, GUESSED = (*SIGN_ON, *AT_DIRECTORY)
EVERYBODY = (*SIGNING_ON, GUESSED, JOINS, PROGRAM)


class SignOns:
    """Make it before the cluster starts: it gives the replicas their provider."""

    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"sign-ons of {seed}")
        self._outage = random.Random(f"provider of {seed}")
        self.company = Company(cluster, replay, self._rng)
        self._tasks = asyncio.TaskGroup()

    async def run(self, duration_s: float) -> None:
        """Work for so long; what is under way then is dropped."""
        with suppress(TimeoutError):
            async with asyncio.timeout(duration_s), self._tasks:
                await asyncio.sleep(BEGIN_S)
                tenants = sorted({DEFAULT_TENANT, *self._replay.teams.tenants})
                self.company.tenant = self._rng.choice(tenants)
                await self._found()
                self._tasks.create_task(self._disturb_provider())
                await self._work()
        self.company.provider.away, self.company.provider.delay_s = "", QUICK_S

    async def _found(self) -> None:
        """Set the company up, and meanwhile ask for what has to wait for an upgrade's end."""
        company = self.company
        for person in (STAYS, JOINS):
            await company.hire(person)
        founding = self._tasks.create_task(company.found())
        while not (await asyncio.wait({founding}, timeout=self._rng.uniform(*EARLY_S)))[0]:
            await self._step(self._ask_early)
        await self._step(self._stay)

    async def _work(self) -> None:
        steps = {
            self._enter: 5,
            self._pass_on: 4,
            self._lie: 4,
            self._join: 1,
            self._guess: 1,
            self._revoke: 2,
            self._leave_group: 2,
            self._disable: 1,
            self._log_out: 2,
            self._untrust: 1,
            self._reach_the_end: 2,
            self._stop_keys: 1,
            self._delete_provider: 0.4,
        }
        while True:
            await asyncio.sleep(self._rng.uniform(*STEP_S))
            await self._step(self._rng.choices(list(steps), list(steps.values()))[0])

    async def _step(self, step: Callable[[], Awaitable[None]]) -> None:
        name, ended = step.__name__.strip("_").replace("_", " "), "succeeded"
        try:
            await step()
        except NovacronError as error:
            ended = error.code
        self._cluster.trace.note(f"sign-on: {name}: {ended}")
        self.company.outcomes[f"sign-on: {name} {ended}"] += 1

    async def _disturb_provider(self) -> None:
        provider, rng = self.company.provider, self._outage
        while True:
            await asyncio.sleep(rng.uniform(*CALM_S))
            fault = rng.choice(("is away", "is away", "is slow", "has a new key"))
            self._cluster.trace.note(f"the provider {fault}")
            if fault == "is away":
                provider.die()
            elif fault == "is slow":
                provider.delay_s = SLOW_S
            else:
                provider.change_key(withdraws=rng.random() < 0.5)
            await asyncio.sleep(rng.uniform(*TROUBLE_S))
            self._tasks.create_task(self._step(self._stay))
            await asyncio.sleep(rng.uniform(*STEP_S))
            provider.away, provider.delay_s = "", QUICK_S

    async def _ask_early(self) -> None:
        """Ask for one of the things that the previous release could not keep."""
        company, draw = self.company, self._rng.randrange(4)
        name = f"early-{self._rng.getrandbits(32)}"
        if draw == 0:
            early = NewProvider(name=name, issuer=f"{COMPANY['issuer']}/early")
            await company.visitor.ordering(create_provider, early)()
        elif draw == 1:
            new = NewUser(name=name, login=LoginOrder(provider="office", subject=name))
            await company.visitor.ordering(create_user, new)()
        else:
            held = (company.held.get(STAYS) or [await company.by_password(STAYS)])[0]
            await company.visitor.passed_on(held.token, to_terminal=draw == 2)

    async def _stay(self) -> None:
        """Use a password, a key and an open session, which must work without the provider."""
        company = self.company
        self._act(STAYS, STAYS_AT_DIRECTORY)
        try:
            held = await company.by_password(STAYS)
        except OF_THE_CLUSTER:
            raise
        except NovacronError as error:
            self._cluster.observe(TurnedAway(f"the password of {STAYS}", error.code))
            raise
        await asyncio.sleep(1.0)
        await company.make_key(STAYS, held)
        if STAYS_AT_DIRECTORY not in company.held:
            await company.at_directory(STAYS_AT_DIRECTORY)

    async def _enter(self) -> None:
        """Somebody gets in, now and then in two places at once."""
        person = self._rng.choice(EVERYBODY)
        entries = [self._entered(person) for _ in range(self._rng.choice((1, 1, 2)))]
        for result in await asyncio.gather(*entries, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result

    async def _entered(self, person: str) -> Held:
        company = self.company
        ways = [company.in_browser, company.in_terminal]
        if person in (*AT_DIRECTORY, PROGRAM):
            ways = [company.as_program if person == PROGRAM else company.at_directory]
        elif person == JOINS and (company.oidc, JOINS) not in self._replay.teams.sign_ons.accounts:
            return await company.join(person, keep_password=self._rng.random() < 0.5)
        held = await self._rng.choice(ways)(person)
        self._act(person)
        return held

    async def _pass_on(self) -> None:
        person = self._rng.choice(EVERYBODY)
        held = self._rng.choice(self.company.held.get(person) or [await self._entered(person)])
        await self._passed_on(person, held)

    async def _passed_on(self, person: str, held: Held) -> None:
        """Make a key, or use a link or a terminal's code."""
        draw = self._rng.random()
        if draw < 0.4 and held.session and person != PROGRAM:
            await self.company.make_key(person, held)
        else:
            to_terminal = draw < 0.7 and bool(held.session) and person != PROGRAM
            await self.company.pass_on(person, held, to_terminal=to_terminal, twice=False)
        self._act(person)

    async def _lie(self) -> None:
        company, person, rng = self.company, self._rng.choice(SIGN_ON), self._rng
        draw = rng.random()
        if draw < 0.45:
            lies = (*FALSE_CLAIMS, *FALSE_NONCES, OTHER_STATE, USED_CODE)
            await company.in_browser(person, rng.choice(lies))
        elif draw < 0.6:
            await company.in_terminal(person, rng.choice(list(FALSE_CLAIMS)))
        elif draw < 0.85:
            await company.as_program(lie=rng.choice((*FALSE_CLAIMS, OTHER_CLAIMS)))
        else:
            held = await self._entered(person)
            await asyncio.sleep(1.0)
            await company.pass_on(person, held, to_terminal=rng.random() < 0.5, twice=True)

    async def _join(self) -> None:
        await self._entered(JOINS)
        await self._after_the_end(JOINS)

    async def _guess(self) -> None:
        """Send wrong passwords for one person, by all their names, at once or one by one."""
        person, within_s = GUESSED, self._rng.choice((0.0, 5.0))

        async def wrong_password() -> None:
            await asyncio.sleep(self._rng.uniform(0.0, within_s))
            name = self._rng.choice((person, person.upper(), f"{person}@example.test"))
            address = self._rng.choice((HOME, "198.51.100.7"))
            await self.company.at_directory(person, WRONG_PASSWORD, name=name, address=address)

        await asyncio.gather(*(self._step(wrong_password) for _ in range(GUESSES)))

    async def _revoke(self) -> None:
        """End a group's role, or lower it, for a while."""
        company, group = self.company, self._rng.choice(list(RULES))
        provider, people = self._rng.choice(
            ((company.oidc, (*SIGN_ON, JOINS)), (company.office, AT_DIRECTORY))
        )
        await company.set_rule(provider, group, self._rng.choice((None, Role.VIEWER)))
        await self._after_the_end(*people)
        await company.set_rule(provider, group, RULES[group])

    async def _leave_group(self) -> None:
        """A person loses one group or all of them, and signs on."""
        person, groups = self._rng.choice(SIGNING_ON), self.company.provider.groups
        groups[person] = self._rng.choice(([], ["staff"]))
        try:
            await self._entered(person)
        except SignOnRefused:
            pass  # without a role; the groups of the sessions and keys end all the same
        finally:
            groups[person] = list(RULES)
        await self._after_the_end(person)

    async def _disable(self) -> None:
        person = self._rng.choice(SIGNING_ON)
        account = (await self._entered(person)).account
        await self.company.set_disabled(account, disabled=True)
        with suppress(NovacronError):
            await self._entered(person)
        await self._after_the_end(person)
        await self.company.set_disabled(account, disabled=False)

    async def _log_out(self) -> None:
        person = self._rng.choice(SIGN_ON)
        await self.company.log_out(person, by_sid=self._rng.random() < 0.5)
        await self._after_the_end(person)

    async def _untrust(self) -> None:
        await self.company.untrust()
        await self._after_the_end(PROGRAM)
        await self.company.trust()
        self._act(PROGRAM)

    async def _reach_the_end(self) -> None:
        """A session comes to its end, while its holder renews it and passes it on."""
        person, left_s = self._rng.choice(EVERYBODY), self._rng.uniform(*LEFT_S)
        held = await self._entered(person)
        end_s = true_time_s() + left_s
        await self.company.age_session(person, held, left_s)
        with suppress(NovacronError):
            if held.refresh_token:
                await self.company.renew(held)
            await self._passed_on(person, held)
            if (last := self.company.held[person][-1]).refresh_token:
                await self.company.renew(last)
        await asyncio.sleep(max(0.0, end_s - true_time_s()))
        await self._after_the_end(person)

    async def _stop_keys(self) -> None:
        person, left_s = self._rng.choice(SIGNING_ON), self._rng.uniform(*LEFT_S)
        held = await self._entered(person)
        await asyncio.sleep(1.0)
        await self.company.make_key(person, held)
        await self.company.age_keys(person, held, left_s)
        self._act(person)
        await asyncio.sleep(left_s)
        await self._after_the_end(person)

    async def _delete_provider(self) -> None:
        await self.company.delete_provider()
        await self._after_the_end(*EVERYBODY)
        await self.company.create_provider()

    async def _after_the_end(self, *persons: str) -> None:
        self._act(*persons)
        await asyncio.sleep(self._rng.uniform(*AFTER_END_S))
        self._act(*persons)
        await asyncio.sleep(0.1)

    def _act(self, *persons: str) -> None:
        # A replica that is paused answers when it goes on.
        self._tasks.create_task(self.company.act(*persons))
