"""Decides which tenant keys each agent is sent, and takes back those that a restore has lost."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from controlplane.crypto.encryption import Ciphertext, Encryptor, available, tenant_secret
from controlplane.sessions.session import AgentSession
from controlplane.state.cluster_state import ClusterState
from shared.derived.key_uses import KEY_USERS, keys_by_node
from shared.errors import NovacronError
from shared.model import Record, Vm
from shared.parts.encryption.disk_keys import DesiredKey
from shared.records.encryption.tenant_keys import ServerState, ServerStatus, TenantKey
from shared.records.volumes import Volume

log = logging.getLogger("controlplane.sessions.agent_sessions")


class KeyAssignments:
    """A node gets the keys of its disks, and is told to forget each other key that has a record.

    Nothing is counted until the term has seen a key.
    """

    def __init__(
        self, state: ClusterState, encryptor: Encryptor | None, sessions: Mapping[str, AgentSession]
    ) -> None:
        self._state = state
        self._encryptor = encryptor
        self._sessions = sessions
        self._needs: dict[str, Counter[str]] = {}
        self._loans: dict[str, tuple[str, str]] = {}
        self._unwrapped: dict[str, str] = {}
        self._tenants = Counter[str]()
        self._is_counting = False
        for stored in state.all_of(TenantKey):
            self._tenants[stored.record.tenant] += stored.record.destroyed_at is None
        if state.count(TenantKey):
            self._count_all()

    def reads_headers(self, vm: Vm) -> bool:
        return bool(self._tenants.get(vm.tenant) or vm.disks.keys)

    def cache(self, key_id: str, passphrase: str) -> None:
        """Take the passphrase that a key server has unwrapped; an empty one drops it."""
        if self._unwrapped.get(key_id, "") != passphrase:
            self._unwrapped[key_id] = passphrase
            self._wake_holders(key_id)

    def lend(self, volume: Volume, node_id: str) -> None:
        """Give a volume's key to a node that works on its files, until its record changes."""
        if volume.key and self._loans.get(volume.id) != (node_id, volume.key):
            self._end_loan(volume.id)
            self._loans[volume.id] = node_id, volume.key
            self._count(node_id, volume.key, 1)

    def record_changed(self, before: Record | None, after: Record | None) -> None:
        if isinstance(after, TenantKey):
            self._key_changed(before, after)
        elif self._is_counting:
            for record, step in ((after, 1), (before, -1)):
                for node_id, key_id in keys_by_node(record):
                    self._count(node_id, key_id, step)
            if isinstance(before, Volume):
                self._end_loan(before.id)

    def due(self, session: AgentSession) -> tuple[tuple[DesiredKey, ...], tuple[str, ...]] | None:
        """Return the keys to send and to forget, and record that; None if nothing has changed."""
        if not self._is_counting:
            return None
        wanted, sent = {}, session.keys
        for key_id in sorted(self._needs.get(session.node_id, ())):
            key = self._state.find(TenantKey, key_id)
            if key and key.destroyed_at is None and key.status.state is not ServerState.REFUSED:
                wanted[key_id] = (key.secret, bool(self._unwrapped.get(key_id)))
        # A key without a record stays on the node: it may be the only copy.
        forget = tuple(k for k in sent if k not in wanted and self._state.find(TenantKey, k))
        keys = tuple(self._desired(k) for k, form in wanted.items() if sent.get(k) != form)
        session.keys = {k: form for k, form in sent.items() if k not in forget} | wanted
        return (keys, forget) if keys or forget else None

    def offered(self, records: Mapping[str, bytes]) -> Iterator[TenantKey]:
        """Yield the records of the keys that a node has."""
        for key_id, encrypted in records.items():
            try:
                if encrypted:
                    text = msgspec.msgpack.decode(encrypted, type=Ciphertext)
                    data = available(self._encryptor, "tenant keys").decrypt(text, _owner(key_id))
                    yield msgspec.msgpack.decode(data, type=TenantKey)
            except (NovacronError, msgspec.DecodeError) as error:
                if self._state.find(TenantKey, key_id) is None:
                    log.error("cannot recover %s, which a node has: %s", key_id, error)

    def _key_changed(self, before: Record | None, key: TenantKey) -> None:
        if not self._is_counting:
            self._count_all()
        self._tenants[key.tenant] += key.destroyed_at is None
        if isinstance(before, TenantKey):
            self._tenants[before.tenant] -= before.destroyed_at is None
        if getattr(before, "tenant", None) != key.tenant:
            for vm_id in self._state.vm_ids_of(key.tenant):
                node_id = self._state.vms[vm_id].record.status.node
                if session := self._sessions.get(node_id or ""):
                    session.mark(vm_id)
        self._wake_holders(key.id)

    def _count_all(self) -> None:
        self._is_counting = True
        for kind in KEY_USERS:
            for stored in self._state.all_of(kind):
                for node_id, key_id in keys_by_node(stored.record):
                    self._count(node_id, key_id, 1)

    def _count(self, node_id: str, key_id: str, step: int) -> None:
        needs = self._needs.setdefault(node_id, Counter())
        needs[key_id] += step
        if needs[key_id] == max(step, 0) and node_id in self._sessions:
            self._sessions[node_id].wake.set()
        if not needs[key_id]:
            del needs[key_id]

    def _end_loan(self, volume_id: str) -> None:
        if volume_id in self._loans:
            self._count(*self._loans.pop(volume_id), -1)

    def _wake_holders(self, key_id: str) -> None:
        for node_id, session in self._sessions.items():
            if key_id in session.keys or key_id in self._needs.get(node_id, ()):
                session.wake.set()

    def _desired(self, key_id: str) -> DesiredKey:
        key = self._state.find(TenantKey, key_id)
        assert key is not None, "only recorded keys are wanted"
        try:
            encryptor = available(self._encryptor, "tenant keys")
            is_wrapped = key.server is not None
            text = self._unwrapped.get(key_id, "") if is_wrapped else tenant_secret(encryptor, key)
            copy = msgspec.msgpack.encode(replace(key, status=ServerStatus()))
            record = msgspec.msgpack.encode(encryptor.encrypt(copy, _owner(key_id)))
        except NovacronError as error:
            log.error("cannot send %s: %s", key_id, error)
            return DesiredKey(id=key_id)
        return DesiredKey(id=key_id, passphrase=text, record=record)


def _owner(key_id: str) -> str:
    return f"copy/{key_id}"
