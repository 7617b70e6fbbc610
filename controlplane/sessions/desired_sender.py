"""Sends an agent the desired state of its VMs: all of them at first, and then each change."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from controlplane.commands.network.migration_paths import migration_path
from controlplane.commands.upgrade import REVIEW_LEVEL, is_direct_copy
from controlplane.crypto.encryption import Encryptor
from controlplane.sessions.cloud_init import with_seed
from controlplane.sessions.desired import desired_of, is_repeated, task_in
from controlplane.sessions.firewalls import with_firewalls
from controlplane.sessions.image_orders import image_orders
from controlplane.sessions.keys import KeyAssignments
from controlplane.sessions.migration_secrets import over_path, with_secrets
from controlplane.sessions.pools import PoolAssignments
from controlplane.sessions.record_copies import due_copies, mark_outdated_copies
from controlplane.sessions.session import AgentSession
from controlplane.sessions.tpm import with_tpm
from controlplane.state.cluster_state import ClusterState
from controlplane.store.applier import Applier
from shared.derived.vm_properties import images_of
from shared.messages.batches import split_by_size
from shared.messages.pools import DesiredPools
from shared.messages.protocol import (
    TOGETHER_MAX,
    Desired,
    DesiredKeys,
    DesiredTogether,
    InSync,
    Intent,
    MigrationReport,
)
from shared.messages.record_copies import RecordCopies
from shared.model import Node, Vm
from shared.records.identity import Tenant
from shared.records.images import Image

log = logging.getLogger("controlplane.sessions.agent_sessions")

# The VMs of all new sessions that one iteration of the event loop handles: about 10 ms. After a
# failover, all agents connect at once.
INITIAL_VMS_PER_ITERATION = 100


class DesiredSender:
    def __init__(
        self,
        applier: Applier,
        state: ClusterState,
        encryptor: Encryptor | None,
        replicas: Callable[[], Mapping[str, str]],
        migration_report: Callable[[str, str], MigrationReport | None],
        ends_at_reboot: Callable[[Vm], bool],
        keys: KeyAssignments,
    ) -> None:
        self._applier = applier
        self._state = state
        self._encryptor = encryptor
        self._replicas = replicas
        self._migration_report = migration_report
        self._ends_at_reboot = ends_at_reboot
        self._waiting: deque[tuple[asyncio.Future[None], int]] = deque()
        self._keys = keys
        self.pools = PoolAssignments(state, encryptor)

    async def run(self, session: AgentSession) -> None:
        """Send the node's pools and keys, all of its VMs, InSync, and then each change."""
        await self._send_storage(session)
        vm_ids = tuple(self._state.vm_ids_on(session.node_id))
        for start in range(0, len(vm_ids), TOGETHER_MAX):
            batch = vm_ids[start : start + TOGETHER_MAX]
            await self._wait_for_turn(len(batch))
            await self._send(session, batch)
        await session.channel.send(InSync(term=self._applier.term, vm_ids=vm_ids))
        mark_outdated_copies(self._state, session)
        while True:
            await session.wake.wait()
            session.wake.clear()
            if not session.dirty:
                await self._send_storage(session)
            while session.dirty:
                dirty = list(itertools.islice(session.dirty, TOGETHER_MAX))
                for vm_id in dirty:
                    del session.dirty[vm_id]
                await self._send(session, dirty)

    async def _wait_for_turn(self, vms: int) -> None:
        """Return in an iteration of the event loop that has time left for these VMs."""
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_soon(self._admit)
        turn = loop.create_future()
        self._waiting.append((turn, vms))
        await turn

    def _admit(self) -> None:
        admitted = 0
        while self._waiting and admitted < INITIAL_VMS_PER_ITERATION:
            turn, vms = self._waiting.popleft()
            if not turn.cancelled():
                turn.set_result(None)
                admitted += vms
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._admit)

    async def _send(self, session: AgentSession, vm_ids: Sequence[str]) -> None:
        due = tuple(d for d in (self._due(session, vm_id) for vm_id in vm_ids) if d is not None)
        copies = tuple(due_copies(self._state, self._encryptor, session, vm_ids))
        # From the same records as the VMs, so that no VM arrives before its pool or key.
        await self._send_storage(session)
        # First, so that a node has a VM's copy before it starts the guest.
        for sealed in split_by_size(copies):
            await session.channel.send(RecordCopies(term=self._applier.term, copies=sealed))
        for part in split_by_size(due):
            await session.channel.send(part[0] if len(part) == 1 else DesiredTogether(desired=part))

    async def send_keys(self, session: AgentSession) -> None:
        if (due := self._keys.due(session)) is not None:
            keys, forget = due
            await session.channel.send(
                DesiredKeys(term=self._applier.term, keys=keys, forget=forget)
            )

    async def _send_storage(self, session: AgentSession) -> None:
        await self.send_keys(session)
        if (pools := self.pools.due(session)) is not None:
            await session.channel.send(DesiredPools(term=self._applier.term, pools=pools))

    def _due(self, session: AgentSession, vm_id: str) -> Desired | None:
        """Return the message about a VM, and record it as sent; None if nothing has changed."""
        desired = self._desired(session, vm_id)
        if desired is None:
            session.sent.pop(vm_id, None)
            session.migrations.pop(vm_id, None)
            return None
        if is_repeated(session.sent.get(vm_id), desired):
            return None
        session.sent[vm_id] = desired
        if desired.operation:
            extra = {"vm": vm_id, "operation": desired.operation, "trace": desired.trace}
            to, task = session.node_name, task_in(desired)
            log.info("%s: sent to %s: %s", desired.name, to, task, extra=extra)
        return desired

    def _desired(self, session: AgentSession, vm_id: str) -> Desired | None:
        stored = self._state.vms.get(vm_id)
        node = self._state.nodes.get(session.node_id)
        if stored is None or node is None:
            return None
        operation = self._state.newest_operation_on(vm_id)
        desired = desired_of(stored, node.record, self._applier.term, self._node_name, operation)
        if desired is not None and images_of(stored.record):
            orders = image_orders(stored.record, node.record.id, self._image, self._replicas())
            desired = replace(desired, images=orders)
        if desired is not None:
            desired = with_tpm(desired, self._state, self._encryptor)
            desired = with_firewalls(desired, stored.record, node.record.id, self._state)
        tenant = self._state.find(Tenant, stored.record.tenant)
        if desired is not None and tenant is not None and tenant.share_memory:
            desired = replace(desired, share_memory=True)
        if desired is not None and self._state.standby_series_of(vm_id):
            desired = replace(desired, has_standby=True)
        if desired is not None and self._keys.reads_headers(stored.record):
            desired = replace(desired, reads_headers=True)
        if desired is not None and desired.may_merge and self._grants_pivots():
            desired = replace(desired, helper_merges=True)
        if desired is not None and desired.seeded:
            desired = with_seed(desired, stored.record, self._state, self._encryptor)
        if desired is not None and desired.intent is Intent.RUN and stored.record.next_size:
            desired = replace(desired, ends_at_reboot=self._ends_at_reboot(stored.record))
        if desired is None or desired.migration is None:
            return desired
        order = with_secrets(stored.record, desired.migration, self._migration_report)
        if order.operation and (claim := stored.record.status.migration) is not None:
            ends = [self._state.find(Node, end or "") for end in (claim.source, claim.destination)]
            order = replace(order, direct=is_direct_copy(self._state, ends))
            # The source sends the guest to its target; the destination fetches the files.
            caller, callee = ends if order.target else ends[::-1]
            if path := migration_path(self._state, caller, callee):
                order = over_path(order, path)
        return replace(desired, migration=order)

    def _grants_pivots(self) -> bool:
        cluster = self._state.cluster()
        return cluster is not None and cluster.schema_level >= REVIEW_LEVEL

    def _image(self, image_id: str) -> Image | None:
        stored = self._state.images.get(image_id)
        return None if stored is None else stored.record

    def _node_name(self, node_id: str) -> str:
        stored = self._state.nodes.get(node_id)
        return "" if stored is None else stored.record.name
