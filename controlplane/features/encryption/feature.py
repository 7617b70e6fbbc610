"""Registers tenants' keys, their servers and the encryption of existing disks."""

from __future__ import annotations

from controlplane.crypto.encryption import Encryptor, tenant_secret, with_tenant_secret
from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.encryption.checks import check_backups, check_keys
from controlplane.features.encryption.port import KeyServers
from controlplane.features.encryption.reconcilers import DestroyDueKeys, PollKeyServers
from controlplane.features.encryption.routes import ROUTES
from controlplane.features.encryption.sagas import ENCRYPTING
from controlplane.features.encryption.services.keys import key_view
from controlplane.ports.registry import Ports
from controlplane.reconcilers import loop
from controlplane.reconcilers.identity.reencryption import Secrets
from controlplane.services.extensions import Checks, RepeatedResult
from controlplane.state.cluster_state import Changes
from shared.model import Record
from shared.records.encryption.tenant_keys import KEY_ID_KIND, TenantKey


class _KeyChanges(Changes):
    """Wakes the loops only for keys."""

    def observe(self, before: Record | None, after: Record | None) -> None:
        if type(after) is TenantKey:
            self.notify()


def _key_ids(key: TenantKey) -> list[str]:
    return [key.key_id] if key.secret else []


def _reencrypt(encryptor: Encryptor, key: TenantKey) -> TenantKey:
    return with_tenant_secret(encryptor, key, tenant_secret(encryptor, key))


def _defaults(ports: Ports) -> None:
    ports[KeyServers] = KeyServers()
    ports[_KeyChanges] = _KeyChanges()


def _on_replica(setup: ReplicaSetup) -> None:
    setup.state.observe(setup.ports[_KeyChanges].observe)


def _on_term(setup: TermSetup) -> None:
    async def poll() -> None:
        polls = PollKeyServers(setup.term)
        try:
            await loop.run(polls, setup.term.ports[_KeyChanges])
        finally:
            polls.close()

    setup.run_once_used((TenantKey,), poll, DestroyDueKeys(setup.term))


FEATURE = Feature(
    name="encryption",
    routes=ROUTES,
    sagas=(ENCRYPTING,),
    secrets=(Secrets(TenantKey, _key_ids, _reencrypt),),
    checks=Checks(cluster=check_backups, tenant=check_keys),
    results=(RepeatedResult((f"{KEY_ID_KIND}-",), key_view),),
    defaults=_defaults,
    on_replica=_on_replica,
    on_term=_on_term,
)
