"""Each way in through a provider: while that is away, and with a death after every step."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest
from msgspec.structs import replace

from controlplane.features.sign_on.breaker import PAUSE_S
from shared.errors import NovacronError, ProviderFailed, SignOnRefused
from shared.records.identity import User
from tests.sim.bench import Bench
from tests.sim.components.process import adopt_by_context
from tests.sim.components.replica import SimReplica
from tests.sim.faults.healing import heal
from tests.sim.invariants import Violation
from tests.sim.invariants.teams import REFUSED_AFTER_S
from tests.sim.observers.events import SimEvent
from tests.sim.planted import SIGN_ONS
from tests.sim.simulation import simulate
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.company import JOINS, PROGRAM, STAYS, WRONG_PASSWORD, Company, Held

Way = Callable[[Company], Awaitable[Held]]

# A new leader is elected, a provider is asked again, and a guess without an answer is over.
RECOVERY_S = PAUSE_S + 10
STORM = replace(SIGN_ONS, faults=30, duration_s=600.0)


class Office(Bench):
    """Three replicas and a company, with what the judge has found."""

    def __init__(self) -> None:
        super().__init__(nodes=0, replicas=3)
        self.violations: list[str] = []
        self.company = Company(self.cluster, self.judge.replay, random.Random(1))

    def observe(self, event: SimEvent) -> None:
        try:
            self.judge.take(event)
        except Violation as violation:
            self.violations.append(str(violation))

    def leader_and_follower(self) -> tuple[SimReplica, SimReplica]:
        replicas = self.cluster.replicas.values()
        leader = next(each for each in replicas if each.control_plane is self.cluster.leading())
        return leader, next(each for each in replicas if each is not leader)

    @asynccontextmanager
    async def overtaking(self, way: Way) -> AsyncIterator[None]:
        """Hold a sign-on up at a follower once its provider has answered; others go on."""
        leader, follower = self.leader_and_follower()
        visitor, calls = self.company.visitor, self.company.provider.calls
        calls.clear()
        visitor.only = follower
        held_up = asyncio.ensure_future(way(self.company))
        await self.until(lambda: "/token" in calls or "bind" in calls, look_s=0.001)
        follower.process.pause()
        visitor.only = leader
        # The next password waits for the answer to this one.
        await asyncio.sleep(RECOVERY_S if "bind" in calls else 2)
        yield
        follower.process.resume()
        with pytest.raises(SignOnRefused):
            await held_up

    async def acts(self, person: str) -> int:
        """Return how often the replicas admit what a person holds."""
        before = self.company.outcomes["sign-on: act succeeded"]
        await asyncio.sleep(REFUSED_AFTER_S + 0.1)
        await self.company.act(person)
        return self.company.outcomes["sign-on: act succeeded"] - before


def play(story: Callable[[Office], Awaitable[bool | None]]) -> bool | None:
    async def main() -> bool | None:
        office = Office()
        try:
            await office.cluster.start()
            await office.cluster.until_ready()
            await office.company.found()
            await asyncio.sleep(10)  # until there is a key for access tokens
            result = await story(office)
        finally:
            await office.cluster.stop()
        assert not office.violations
        return result

    return run_virtual(main(), adopt_by_context)


async def by_link(company: Company, *, to_terminal: bool = False) -> Held:
    asking = company.held["ada"][0]
    return await company.pass_on("ada", asking, to_terminal=to_terminal, twice=False)


WAYS: dict[str, tuple[str, Way]] = {
    "browser": ("ada", lambda company: company.in_browser("ada")),
    "device": ("ada", lambda company: company.in_terminal("ada")),
    "directory": ("cleo", lambda company: company.at_directory("cleo")),
    "program": (PROGRAM, lambda company: company.as_program()),
    "joining": (JOINS, lambda company: company.join(JOINS, keep_password=True)),
    "link": ("ada", by_link),
    "terminal code": ("ada", lambda company: by_link(company, to_terminal=True)),
}
WITHOUT_PROVIDER = ("link", "terminal code")
DEATHS = [
    (way, victim)
    for way in WAYS
    for victim in ("replica", "leader", "provider")
    if victim != "provider" or way not in WITHOUT_PROVIDER
]


def test_replicas_start_and_admit_people_while_the_provider_is_away() -> None:
    async def story(office: Office) -> None:
        company = office.company
        await company.hire(STAYS)
        session = await company.in_terminal("ada")
        await asyncio.sleep(1)
        await company.make_key("ada", session)
        company.provider.die()
        for replica in office.cluster.replicas.values():
            replica.crash()
            replica.start()
        await asyncio.sleep(RECOVERY_S)
        for way in ("browser", "device", "directory", "program"):
            with pytest.raises(ProviderFailed, match="refuses the connection"):
                await WAYS[way][1](company)
        await company.by_password(STAYS)
        await company.renew(session)
        await by_link(company)
        assert (await office.acts(STAYS), await office.acts("ada")) == (3, 9)

    play(story)


def test_real_secrets_leave_a_seed_the_same_history() -> None:
    first, second = (simulate(0, replace(SIGN_ONS, duration_s=60.0)) for _ in range(2))
    assert first.outcomes["sign-on: act succeeded"]
    assert first.digest == second.digest


def test_a_log_out_ends_a_sign_on_that_it_has_overtaken() -> None:
    async def story(office: Office) -> None:
        async with office.overtaking(WAYS["browser"][1]):
            await office.company.log_out("ada", by_sid=False)
        await asyncio.sleep(1)
        await office.company.in_browser("ada")
        assert await office.acts("ada") == 3

    play(story)


@pytest.mark.parametrize("name", ["browser", "directory"])
def test_an_overtaken_sign_on_brings_back_no_group(name: str) -> None:
    person, way = WAYS[name]

    async def story(office: Office) -> None:
        company = office.company
        await way(company)
        async with office.overtaking(way):
            company.provider.groups[person] = []
            with pytest.raises(SignOnRefused, match="no role"):
                await way(company)
        assert await office.acts(person) == 0

    play(story)


async def with_a_death(office: Office, way: Way, victim: str, step: int) -> bool:
    """Take a way at a follower; return whether the victim has died, after so many steps."""
    cluster, company = office.cluster, office.company
    leader, follower = office.leader_and_follower()
    company.visitor.only = follower
    mortal = {"replica": follower.process, "leader": leader.process}.get(victim, company.provider)
    mortal.die_in = step
    with suppress(NovacronError):
        await way(company)
    has_died = bool(company.provider.away) or not (follower.process.alive and leader.process.alive)
    mortal.die_in, company.provider.away, company.visitor.only = None, "", None
    for replica in (each for each in cluster.replicas.values() if not each.process.alive):
        replica.crash()
    heal(cluster)
    await asyncio.sleep(RECOVERY_S)
    return has_died


@pytest.mark.long
@pytest.mark.parametrize(("name", "victim"), DEATHS)
def test_a_way_in_can_be_taken_again_after_a_death_at_any_step(name: str, victim: str) -> None:
    person, way = WAYS[name]

    async def story(office: Office) -> bool:
        company = office.company
        if person == JOINS:
            await company.hire(JOINS)
        if name in WITHOUT_PROVIDER:
            await company.in_browser("ada")
        await asyncio.sleep(1)
        has_died = await with_a_death(office, way, victim, step)
        company.held[person] = [await way(company)]
        assert await office.acts(person) == 3, f"step {step}"
        assert office.cluster.context().state.count(User) == (person != PROGRAM), f"step {step}"
        return has_died

    for step in itertools.count(1):  # noqa: B007 - the story reads it
        if not play(story):
            break
    assert step > 2


@pytest.mark.long
@pytest.mark.parametrize("victim", ["replica", "leader", "provider"])
def test_a_wrong_password_counts_after_a_death_at_any_step(victim: str) -> None:
    async def guess(company: Company) -> Held:
        return await company.at_directory("cleo", WRONG_PASSWORD)

    async def story(office: Office) -> bool:
        has_died = await with_a_death(office, guess, victim, step)
        for _ in range(5):
            with pytest.raises(NovacronError):
                await guess(office.company)
        # She has never logged in, so her name gets two.
        assert 1 <= office.company.provider.wrong["cleo"] <= 2, f"step {step}"
        return has_died

    for step in itertools.count(1):  # noqa: B007 - the story reads it
        if not play(story):
            break
    assert step > 2


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_sign_ons_keep_every_invariant_among_many_faults(seed: int) -> None:
    outcome = simulate(seed, STORM)
    assert not outcome.violated, outcome.complaint
    assert outcome.outcomes["sign-on: act succeeded"]
