"""A company with a provider and a directory: its people and its program get in, and lose rights.

Each step tells the judge what it is about to ask for, and what it was told. A step that is refused
raises the refusal.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.commands.transaction import Transaction
from controlplane.features.sign_on.schemas import (
    GroupRoleEnd,
    GroupRoleOrder,
    NewLogin,
    NewProvider,
    SignOnView,
    TrustEnd,
    TrustOrder,
)
from controlplane.features.sign_on.services.programs import add_trust, end_trusts
from controlplane.features.sign_on.services.providers import (
    IDENTITY_PROVIDERS,
    create_provider,
    set_group_role,
)
from controlplane.services.access_tokens import issuer_of
from controlplane.services.authentication import Shown
from controlplane.services.cluster.settings import change_settings
from controlplane.services.context import Context, Permission
from controlplane.services.identity.accounts import (
    NewServiceAccount,
    NewUser,
    RoleOrder,
    UserPatch,
    change_user,
    create_service_account,
    create_user,
    set_service_account_role,
    set_user_role,
)
from controlplane.services.identity.api_keys import create_api_key
from controlplane.services.identity.sessions import Login
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.login_views import NewApiKey
from shared.errors import (
    DeletedSince,
    NovacronError,
    OutcomeUnknown,
    SignOnRefused,
    StoreFull,
    Unavailable,
    UpgradeUnfinished,
)
from shared.model import DEFAULT_TENANT
from shared.parts.cluster.settings import SignOnPatch
from shared.records.identity import Role, Session, User
from tests.sign_on.own_provider import COMPANY, OFFICE
from tests.sim.cluster import SimCluster
from tests.sim.components.provider import SimProvider
from tests.sim.invariants.teams import REFUSED_AFTER_S
from tests.sim.observers.replay import Replay
from tests.sim.observers.sign_on_replay import Acted, Entered, Given, Taken, TurnedAway
from tests.sim.virtual_loop import true_time_s
from tests.sim.workloads.sign_on_clients import HOME, Visitor, token_of

PASSWORD = "a long password"
RULES = {"ops": Role.OPERATOR, "staff": Role.VIEWER}
# Of the provider, and of the directory. Dora has a user with a password, and Bob calls himself so.
SIGN_ON, AT_DIRECTORY, JOINS = ("ada", "bob"), ("cleo", "finn"), "dora"
# Nothing of these ends: a user with a password, and a person of the directory with a group.
STAYS, STAYS_AT_DIRECTORY, BOARD = "erin", "gus", "board"
PROGRAM, CLAIMS = "ci", {"repository": "acme/infra"}
OTHER_CLAIMS, WRONG_PASSWORD = "the claims of another program", "a wrong password"
# As the documentation promises.
SIGN_ON_LASTS, PROGRAM_LASTS, KEYS_LAST = timedelta(hours=12), timedelta(hours=1), timedelta(30)
# The directory forgets no wrong password, and the dates of two leaders may be two hours apart.
SETTINGS = SettingsPatch(sign_on=SignOnPatch(pause_minutes=180))
# What the faults of replicas and of etcd cause, for a while.
OF_THE_CLUSTER = (Unavailable, OutcomeUnknown, StoreFull)
HELD_MAX = 5
AGAIN_S = 10.0


class Held(Struct, kw_only=True):
    """A session or an API key that a client has; ``grounds`` are the facts that it rests on."""

    what: str
    account: str
    token: str
    grounds: tuple[str, ...]
    provider: str = ""
    session: str = ""
    refresh_token: str = ""
    since_s: float = 0.0


class BackdateSession(Struct, frozen=True):
    """Moves a session into the past, since no run takes twelve hours."""

    session_id: str
    began_at: datetime

    def decide(self, transaction: Transaction) -> None:
        if session := transaction.find(Session, self.session_id):
            by = session.created_at - self.began_at
            names = ("created_at", "renewed_at", "expires_at", "ends_at")
            dates = {name: at - by for name in names if (at := getattr(session, name))}
            transaction.put(replace(session, **dates))


class BackdateSignOns(Struct, frozen=True):
    """Moves a user's last sign-ons into the past."""

    user_id: str
    at: datetime

    def decide(self, transaction: Transaction) -> None:
        user = transaction.resource(User, self.user_id)
        logins = tuple(replace(each, signed_on_at=self.at) for each in user.logins)
        transaction.put(replace(user, logins=logins))


class Company:
    """``held`` has the last sessions and keys of each person; ``oidc`` and ``office`` are ids."""

    def __init__(self, cluster: SimCluster, replay: Replay, rng: random.Random) -> None:
        self._cluster = cluster
        self.provider = cluster.providers = SimProvider(cluster, random.Random(rng.random()))
        self.visitor = Visitor(cluster, replay, random.Random(rng.random()), self.provider)
        people = (*SIGN_ON, *AT_DIRECTORY, JOINS)
        self.provider.groups = {each: list(RULES) for each in people} | {
            STAYS_AT_DIRECTORY: [BOARD]
        }
        self.provider.passwords = dict.fromkeys((*AT_DIRECTORY, STAYS_AT_DIRECTORY), PASSWORD)
        self.provider.names = {"bob": JOINS}
        self.outcomes: Counter[str] = Counter()
        self.tenant = DEFAULT_TENANT
        self.oidc = self.office = ""
        self.held: dict[str, list[Held]] = {}
        self.has_password: dict[str, None] = {}
        # The providers and persons whose groups may count for an account.
        self._logins: dict[str, dict[tuple[str, str], None]] = {}
        # The sign-ons of a person at the provider, by their ``sid``.
        self._sign_ons: dict[str, list[tuple[str, str]]] = {}
        self._numbers = itertools.count(1)
        self._trust = ""

    async def hire(self, person: str) -> None:
        """Make a user with a password, who may see the tenant."""
        user = await self._insist(create_user, NewUser(name=person, password=PASSWORD))
        self.has_password[user.id] = None
        self._cluster.observe(Entered("", person, user.id))
        self._cluster.observe(Given(f"the role of {user.id} that sees"))
        await self._insist(set_user_role, user.id, RoleOrder(role=Role.VIEWER, tenant=self.tenant))

    async def found(self) -> None:
        """Make the providers, their rules and the program, however long that takes."""
        await self._insist(change_settings, SETTINGS)
        program = await self._insist(create_service_account, NewServiceAccount(name=PROGRAM))
        for does in ("sees", "changes"):
            self._cluster.observe(Given(f"the role of {program.id} that {does}"))
        order = RoleOrder(role=Role.OPERATOR, tenant=self.tenant)
        await self._insist(set_service_account_role, program.id, order)
        office = NewProvider(**OFFICE | {"ldap": tuple(OFFICE["ldap"])})
        self.office = await self._create(office)
        for group, role in (*RULES.items(), (BOARD, Role.VIEWER)):
            await self.set_rule(self.office, group, role)
        await self.create_provider()

    async def create_provider(self) -> None:
        new = NewProvider(**COMPANY | {"name": f"company-{next(self._numbers)}"})
        self.oidc = await self._create(new)
        for group, role in RULES.items():
            await self.set_rule(self.oidc, group, role)
        await self.trust()

    async def delete_provider(self) -> None:
        with suppress(DeletedSince):  # the answer to a repeated request
            await self._insist(delete_item, IDENTITY_PROVIDERS, self.oidc)
        self._take(self.oidc)

    async def set_rule(self, provider: str, group: str, role: Role | None) -> None:
        facts = [_rule(provider, group, does) for does in ("sees", "changes")]
        kept = {None: 0, Role.VIEWER: 1, Role.OPERATOR: 2}[role]
        order = GroupRoleEnd(group=group, tenant=self.tenant)
        if role is not None:
            order = GroupRoleOrder(group=group, tenant=self.tenant, role=role)
        await self._change(facts[:kept], facts[kept:], set_group_role, provider, order)

    async def set_disabled(self, account: str, *, disabled: bool) -> None:
        given, taken = ([], [account]) if disabled else ([account], [])
        await self._change(given, taken, change_user, account, UserPatch(disabled=disabled))

    async def trust(self) -> None:
        # A trust that comes back revives no session.
        self._trust = f"trust {next(self._numbers)}"
        order = TrustOrder(provider=self.oidc, claims=CLAIMS, tenant=self.tenant)
        await self._insist(add_trust, PROGRAM, order)

    async def untrust(self) -> None:
        await self._insist(end_trusts, PROGRAM, TrustEnd(provider=self.oidc))
        self._take(self._trust)

    async def in_browser(self, person: str, lie: str = "") -> Held:
        return await self._by_code(await self.visitor.begin(self.oidc, browser=True), person, lie)

    async def in_terminal(self, person: str, lie: str = "") -> Held:
        begun = await self.visitor.begin(self.oidc, browser=False)
        signing_on = self.visitor.by_device(begun, person, lie)
        return await self._sign_on(self.oidc, person, signing_on, lie, f"sid-{person}")

    async def at_directory(
        self, person: str, lie: str = "", *, name: str = "", address: str = HOME
    ) -> Held:
        # An access token would end when a replica's date jumps.
        browser = person == STAYS_AT_DIRECTORY
        fields = {"user": name or person, "password": lie or PASSWORD, "browser": browser}
        signing_on = self.visitor.log_in(address, provider=self.office, **fields)
        return await self._sign_on(self.office, person, signing_on, lie)

    async def by_password(self, person: str) -> Held:
        login = await self.visitor.log_in(user=person, password=PASSWORD, browser=True)
        lie = "" if login.tokens.user in self.has_password else "a password that has ended"
        return self._hold("", person, login, (f"the password of {person}",), lie)

    async def join(self, person: str, *, keep_password: bool) -> Held:
        """Join a person's login at the provider to their user."""
        own = await self.by_password(person)
        await asyncio.sleep(1.0)  # until the other replicas know the session
        new = NewLogin(
            provider=self.oidc, browser=True, password=PASSWORD, keep_password=keep_password
        )
        begun = await self.visitor.begin_joining(own.token, new)
        self._logins.setdefault(own.account, {})[self.oidc, person] = None
        held = await self._by_code(begun, person, joins=True)
        self._cluster.observe(Entered(self.oidc, person, own.account))
        if not keep_password:
            del self.has_password[own.account]
            self._take(f"the password of {person}")
        return held

    async def as_program(self, person: str = PROGRAM, lie: str = "") -> Held:
        claims = {"repository": "evil/infra"} if lie == OTHER_CLAIMS else CLAIMS
        audience = issuer_of(self._cluster.bootstrap.cluster.cell)
        token = self.provider.false_token(lie, sub="a job", aud=audience, **claims)
        login = await self.visitor.log_in(service_account=person, id_token=token)
        return self._hold(self.oidc, person, login, (self.oidc, self._trust), lie)

    async def pass_on(self, person: str, held: Held, *, to_terminal: bool, twice: bool) -> Held:
        """Use a link or a terminal's code, whose session has the grounds of the one that asked."""
        login = await self.visitor.passed_on(held.token, to_terminal=to_terminal, twice=twice)
        if twice:
            self._cluster.observe(Entered("", person, held.account, "a link that was used"))
        return self._keep(person, _with_tokens(held, login))

    async def make_key(self, person: str, held: Held) -> Held:
        new = NewApiKey(name=f"made-{next(self._numbers)}", tenant=self.tenant)
        key = await self.visitor.call(create_api_key, new, token=held.token)
        grounds = (held.account,)
        if held.account not in self.has_password and held.provider:
            grounds += (held.provider, _recent(held.provider, person))
        made = Held(what=key.id, account=held.account, token=key.token, grounds=grounds)
        return self._keep(person, made)

    async def renew(self, held: Held) -> None:
        login = await self.visitor.renewed(held.refresh_token)
        held.token, held.refresh_token = token_of(login), login.tokens.refresh_token or ""

    async def log_out(self, person: str, *, by_sid: bool) -> None:
        """Let the provider end a person's last session there, or all of them."""
        known = self._sign_ons.get(person, [])
        sid = known[-1][0] if by_sid and known else ""
        await self.visitor.log_out(self.oidc, **{"sid": sid} if sid else {"sub": f"sub-{person}"})
        self._take(*(fact for each, fact in known if sid in ("", each) and self.oidc in fact))

    async def age_session(self, person: str, held: Held, left_s: float) -> None:
        """Let a new session, and all that will come from it, have only so much time left."""
        end_s, fact = true_time_s() + left_s, f"the hours of {held.session}"
        began_at = self._date(end_s) - (PROGRAM_LASTS if person == PROGRAM else SIGN_ON_LASTS)
        await self.visitor.apply(BackdateSession(held.session, began_at))
        held.grounds += (fact,)
        self._cluster.observe(Taken(fact, max(end_s, true_time_s()), end_s))

    async def age_keys(self, person: str, held: Held, left_s: float) -> None:
        """Let a person's keys have only so much time left before they need another sign-on."""
        end_s = true_time_s() + left_s
        await self.visitor.apply(BackdateSignOns(held.account, self._date(end_s) - KEYS_LAST))
        fact = _recent(held.provider, person)
        self._cluster.observe(Taken(fact, max(end_s, true_time_s()), end_s))

    async def act(self, *persons: str) -> None:
        """Show all that these persons hold to every replica."""

        def show(context: Context) -> None:
            for person in persons:
                for held in self.held.get(person, ()):
                    self._show(context, held, stays=person in (STAYS, STAYS_AT_DIRECTORY))

        replicas = self._cluster.replicas.values()
        calls = (self.visitor.at(each, show) for each in replicas)
        for result in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(result, Exception) and not isinstance(result, NovacronError):
                raise result

    def _show(self, context: Context, held: Held, *, stays: bool) -> None:
        what, shown = f"{held.what} at {context.replica}", Shown(held.token, self.tenant)
        try:
            who = self.visitor.admitted(context, shown, Permission.VMS_READ)
        except NovacronError as error:
            self.outcomes[f"sign-on: act {error.code}"] += 1
            # A replica that is cut off cannot know a new key; of a session it must say that.
            is_known = true_time_s() - held.since_s > REFUSED_AFTER_S
            is_known &= bool(held.session) or context.is_current()
            if stays and is_known and not isinstance(error, Unavailable):
                self._cluster.observe(TurnedAway(what, error.code))
            return
        if Permission.VMS_READ in who.permissions:
            self.outcomes["sign-on: act succeeded"] += 1
            does = "changes" if Permission.VMS_WRITE in who.permissions else "sees"
            date_s = (context.clock.now() - self._date(0.0)).total_seconds()
            roles = self._roles(held.account, does)
            self._cluster.observe(
                Acted(f"{what} {does} VMs", held.grounds, roles, true_time_s(), date_s)
            )

    def _date(self, time_s: float) -> datetime:
        return self._cluster.settings.birth + timedelta(seconds=time_s)

    def _roles(self, account: str, does: str) -> tuple[tuple[str, ...], ...]:
        by_groups = (
            (provider, _member(provider, person, group), _rule(provider, group, does))
            for provider, person in self._logins.get(account, ())
            for group in ((BOARD,) if person == STAYS_AT_DIRECTORY else RULES)
        )
        return ((f"the role of {account} that {does}",), *by_groups)

    async def _by_code(
        self, begun: SignOnView, person: str, lie: str = "", *, joins: bool = False
    ) -> Held:
        sid = f"sid-{next(self._numbers)}"
        signing_on = self.visitor.by_code(begun, person, sid, lie)
        return await self._sign_on(self.oidc, person, signing_on, lie, sid, joins=joins)

    async def _sign_on(
        self,
        provider: str,
        person: str,
        signing_on: Awaitable[Login],
        lie: str,
        sid: str = "",
        *,
        joins: bool = False,
    ) -> Held:
        """Finish a sign-on; from its answer on, only the person's present groups count."""
        groups = self.provider.groups[person]
        left = [_member(provider, person, each) for each in RULES if each not in groups]
        for fact in (_recent(provider, person), *(_member(provider, person, g) for g in groups)):
            self._cluster.observe(Given(fact))
        try:
            login = await signing_on
        except SignOnRefused as refused:
            if "no role here" in str(refused) and not joins:
                self._take(*left)
            raise
        self._take(*left)
        self._logins.setdefault(login.tokens.user or "", {})[provider, person] = None
        fact = f"the sign-on of {login.tokens.id} at {provider}"
        self._sign_ons.setdefault(person, []).append((sid, fact))
        return self._hold(provider, person, login, (provider, fact), lie)

    def _hold(
        self, provider: str, person: str, login: Login, grounds: tuple[str, ...], lie: str
    ) -> Held:
        account = login.tokens.user or ""
        self._cluster.observe(Entered(provider, person, account, lie))
        held = Held(
            what="", account=account, token="", grounds=(account, *grounds), provider=provider
        )
        return self._keep(person, _with_tokens(held, login))

    def _keep(self, person: str, held: Held) -> Held:
        held.since_s = true_time_s()
        self.held[person] = [*self.held.get(person, ()), held][-HELD_MAX:]
        return held

    async def _create(self, new: NewProvider) -> str:
        provider = await self._insist(create_provider, new)
        self._cluster.observe(Given(provider.id))
        return provider.id

    async def _change(
        self, given: list[str], taken: list[str], use_case: Callable[..., Any], *arguments: Any
    ) -> None:
        for fact in given:
            self._cluster.observe(Given(fact))
        await self._insist(use_case, *arguments)
        self._take(*taken)

    def _take(self, *facts: str) -> None:
        for fact in facts:
            self._cluster.observe(Taken(fact, true_time_s()))

    async def _insist(self, use_case: Callable[..., Any], *arguments: Any) -> Any:
        """Repeat an administrator's request until its outcome is certain."""
        order = self.visitor.ordering(use_case, *arguments)
        while True:
            try:
                return await order()
            except (*OF_THE_CLUSTER, UpgradeUnfinished) as error:
                self.outcomes[f"sign-on: {use_case.__name__} {error.code}"] += 1
                await asyncio.sleep(AGAIN_S)


def _with_tokens(held: Held, login: Login) -> Held:
    session = login.tokens
    return replace(
        held,
        what=session.id,
        session=session.id,
        token=token_of(login),
        refresh_token=session.refresh_token or "",
    )


def _rule(provider: str, group: str, does: str) -> str:
    return f"the rule of {provider} that {group} {does}"


def _member(provider: str, person: str, group: str) -> str:
    return f"the group {group} of {person} at {provider}"


def _recent(provider: str, person: str) -> str:
    return f"the days since {person} signed on at {provider}"
