"""Shares the fixtures of ``tests/unit/core/services/identity/test_access_warnings.py``."""

from __future__ import annotations

from datetime import timedelta
from typing import Any, cast

from msgspec.structs import replace

from controlplane.commands.identity.accounts import CreateAccount
from controlplane.commands.identity.tenants import CreateTenant
from controlplane.reconcilers.identity.key_expiry import WatchKeyEnds
from controlplane.store.applier import Applier
from controlplane.telemetry.health import HealthFigures, HealthSources
from shared.model import Record
from shared.records.history_entries import Event
from shared.records.identity import WHOLE_CLUSTER, ProviderLogin, Role, ServiceAccount, Tenant, User
from shared.records.sign_on import IdentityProvider
from tests.sign_on.own_provider import ISSUER
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import BORN, SYSTEM, World
from tests.worlds.core.term_parts import term_parts

PROVIDER = IdentityProvider(
    id="identity-provider-1", name="company", created_at=BORN, updated_at=BORN, issuer=ISSUER
)


def day(number: float) -> Any:
    return BORN + timedelta(days=number)


class Team(World):
    """The tenants red and blue, with people of each role and red's service account ci."""

    def __init__(self) -> None:
        super().__init__()
        self.red, self.blue = (
            self.apply(
                CreateTenant(
                    tenant=Tenant(id="", name=name, created_at=BORN, updated_at=BORN), by=SYSTEM
                )
            )
            for name in ("red", "blue")
        )
        roles = {
            "ada": {self.red: Role.VIEWER},
            "bob": {self.red: Role.VIEWER},
            "red-admin": {self.red: Role.TENANT_ADMIN},
            "blue-admin": {self.blue: Role.TENANT_ADMIN},
            "watcher": {WHOLE_CLUSTER: Role.VIEWER},
            "chief": {WHOLE_CLUSTER: Role.CLUSTER_ADMIN},
        }
        self.accounts = {name: make_user(self, name, each) for name, each in roles.items()}
        self.tokens = {name: token_of(self, each) for name, each in self.accounts.items()}
        program = ServiceAccount(
            id="", name="ci", tenant=self.red, created_at=BORN, updated_at=BORN, roles={}
        )
        self.accounts["ci"] = self.apply(CreateAccount(program=program, by=SYSTEM))

    def put(self, record: Record) -> None:
        self.state.put(record, self.state.revision)

    def change(self, kind: Any, record_id: str, **fields: Any) -> None:
        self.put(replace(self.state.find(kind, record_id), **fields))

    def add_key(self, owner: str, ends: float | None, used: float | None, **more: Any) -> str:
        """Add a key named deploy, with the days of its end and its last use."""
        key = self.key(
            self.ids.new("key"),
            name="deploy",
            owner=self.accounts.get(owner, ""),
            expires_at=None if ends is None else day(ends),
            used_at=None if used is None else day(used),
            **more,
        )
        self.put(key)
        return key.id

    def sign_on(self, name: str, on: float) -> None:
        self.put(PROVIDER)
        login = ProviderLogin(provider=PROVIDER.id, subject=name, signed_on_at=day(on))
        self.change(User, self.accounts[name], logins=(login,))

    async def found(self, name: str, *prefixes: str) -> list[dict[str, Any]]:
        """Return somebody's findings of keys; whoever can asks for all tenants."""
        headers = {"X-Novacron-Tenant": "*"} if name in ("watcher", "chief") else {}
        async with self.client(token=self.tokens[name]) as client:
            answer = await client.get("/api/v1/findings", headers=headers)
        assert answer.status_code == 200, answer.text
        wanted = prefixes or ("api_key",)
        return [each for each in answer.json()["items"] if each["code"].startswith(wanted)]

    async def codes(self, name: str, on: float) -> list[str]:
        self.clock.at = day(on)
        return [each["code"] for each in await self.found(name)]

    async def announced(self, on: float) -> list[Event]:
        """Let the leader look on a day, and return the events that it adds."""
        self.clock.at, before = day(on), self.state.last_seq
        term = term_parts(applier=cast(Applier, self), state=self.state, clock=self.clock)
        await WatchKeyEnds(term).reconcile()
        return [cast(Event, each) for seq, each in self.state.history.items() if seq > before]

    async def figure(self) -> dict[tuple[str, ...], float]:
        sources = HealthSources(
            clock=self.clock,
            windows=self.windows,
            progress=self.progress,
            counts=self.metrics,
            replicas=tuple,
            has_leader=lambda: True,
            store=lambda: None,
        )
        health = HealthFigures(self.state, sources)
        await health.reconcile()
        return dict(health.tables["novacron_api_key_ending"].rows)
