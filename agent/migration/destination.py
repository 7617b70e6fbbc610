"""Prepares this node as a migration's destination, and cleans up if the migration fails.

``prepare`` creates the volumes and *admits* the source: the node's relay issues a one-time token
with which the source reaches this libvirtd. The token and the local paths form the *target*, which
the leader passes to the source. ``clean`` undoes the preparation.

Invariants: this module never starts a guest, and never removes a domain whose guest has run here.
It deletes volumes only if the fence shows that this migration has created them. Runs under the VM's
lock.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter

from agent.definition import check_ovn, definition_of, delete_remains, put_seed
from agent.fence import Fence
from agent.guest.tpm_files import has_tpm
from agent.hypervisor.port import Hypervisor
from agent.inventory import NodeFacts
from agent.migration.file_fetch import FileFetches
from agent.migration.image_disks import ImageDisks
from agent.migration_order import copied_volumes, delete_copies, end_of, files_here, relay_name
from agent.relay.port import Relays
from agent.storage.disk_copy import make_spare_space
from shared.derived.vm_properties import moves_by_file
from shared.errors import DomainNotFound, StateConflict
from shared.journals.migration import EndState
from shared.messages.protocol import Desired, MigrationOrder, MigrationTarget
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import GIB

log = logging.getLogger(__name__)

# QEMU completes an arrival within a fraction of a second. The guest is paused on the source
# meanwhile, and libvirt would wait forever.
BLOCKED_LIMIT_S = 20.0 * TIMEOUT_FACTOR
_BLOCKED_POLL_S = 0.05
# End states in which the guest never ran on this node, so its domain may be destroyed.
_NEVER_RAN = frozenset({EndState.INCOMING, EndState.NEVER_RAN, EndState.READY})


class MigrationDestination:
    """Remembers the admitted migrations until ``forget``, or until the agent restarts."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        relays: Relays,
        node: NodeFacts,
        files: FileFetches,
        images: ImageDisks,
    ) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._relays = relays
        self._node = node
        self._files = files
        self._cleaned: dict[str, int] = {}
        self._images = images
        self._targets: dict[str, tuple[int, MigrationTarget]] = {}

    def target(self, desired: Desired, order: MigrationOrder) -> MigrationTarget | None:
        """Return the prepared migration target of an order; None if there is none."""
        known = self._targets.get(desired.vm_id)
        return known[1] if known is not None and known[0] == order.generation else None

    async def forget(self, vm_id: str) -> None:
        """Forget the prepared migration target of a VM and stop fetching files for it."""
        await self._files.end(vm_id)
        known = self._targets.pop(vm_id, None)
        if known is not None:
            await self._relays.withdraw(relay_name(vm_id, known[0]))

    async def prepare(self, desired: Desired, order: MigrationOrder) -> bool:
        """Undefine an earlier domain, create volumes of the exact size, and admit the source.

        Returns False while files are being fetched; the VM is queued again afterwards. Raises
        NovacronError with the reason if this node cannot receive the VM.
        """
        if order.boot_id != self._node.boot_id:
            raise StateConflict("this node has rebooted since it was chosen")
        if self.target(desired, order) is not None:
            return True  # Only once: the source may be writing to these volumes already.
        await check_ovn(self._hypervisor, desired, runs=True)
        self._hypervisor.keys.check(desired.disks)
        started = self._has_started(desired, order)
        if not started:
            await self._check_volumes(desired, order)
        await self._fence.record_update("")  # Only a returned node gets a guest.
        # The guest arrives running, so from here on nothing may start this generation here.
        await self._fence.expect_arrival(desired.vm_id, order.generation)
        await self._undefine_earlier(desired, order)
        # A console log from an earlier run on this node would be mistaken for current output.
        await self._hypervisor.delete_console_log(desired.domain_name)
        if not await self._make_volumes(desired, order, started=started):
            return False
        await put_seed(self._hypervisor, desired)
        await self._admit(desired, order)
        log.info("%s: ready for migration from %s", desired.name, order.peer)
        return True

    async def receive(self, desired: Desired, order: MigrationOrder) -> None:
        """Keep the relay open; after a restart the agent admits the source once more."""
        if order.boot_id == self._node.boot_id:
            with contextlib.suppress(StateConflict):  # the relay is in use already
                await self._admit(desired, order)

    async def destroy_if_hung(self, desired: Desired, order: MigrationOrder) -> None:
        """Destroy an incoming domain whose QEMU hangs, so that the guest continues on the source.

        To the migration this is a crash of that QEMU, which it survives at any moment.
        """
        name, loop = desired.domain_name, asyncio.get_running_loop()
        end_s = loop.time() + BLOCKED_LIMIT_S
        while await self._hypervisor.is_arrival_blocked(name, order.generation):
            if loop.time() >= end_s:
                log.warning("%s: destroying its incoming QEMU, which hangs", desired.name)
                with contextlib.suppress(DomainNotFound):
                    await self._hypervisor.stop(name, order.generation)
                return
            await asyncio.sleep(_BLOCKED_POLL_S)

    async def clean(self, desired: Desired, order: MigrationOrder) -> bool:
        """Revoke the source's access, and delete what was prepared; return whether that is done.

        The domain and disks stay if the guest has run here. Raises StateConflict if the domain has
        a newer generation.
        """
        await self._relays.revoke(relay_name(desired.vm_id, order.generation))
        await self.forget(desired.vm_id)
        await self._files.forget(desired.vm_id, order.generation)
        await self._fence.use_generation(desired.vm_id, order.generation)
        domain = await self._hypervisor.domain(desired.domain_name)
        if domain is not None and domain.generation > order.generation:
            raise StateConflict("a newer generation of this VM is here and uses these disks")
        if not await self._destroy_unstarted(desired, order):
            return False
        # Delete only once: this order is repeated until the VM gets another, and meanwhile a later
        # migration may copy files here.
        if (
            self._has_started(desired, order)
            and self._cleaned.get(desired.vm_id) != order.generation
        ):
            await delete_copies(self._hypervisor, desired, order)
            await delete_remains(self._hypervisor, desired, order.generation)
            if has_tpm(desired):
                await self._hypervisor.tpm.delete(desired.domain_uuid)
            self._cleaned[desired.vm_id] = order.generation
        await self._hypervisor.delete_console_log(desired.domain_name)
        return True

    async def _make_volumes(
        self, desired: Desired, order: MigrationOrder, *, started: bool
    ) -> bool:
        """Create the volumes that receive the disks; return False while files are being fetched."""
        if not await self._files.have_cds(desired):
            return False
        by_file = moves_by_file(desired.disks, order.copied)
        if by_file and not await self._files.have(desired, order):
            return False
        images = await self._images.have(desired, order)
        if images is None:
            return False
        sizes_bytes = Counter[str]()
        for _, pool, _, size_gib in copied_volumes(desired, order):
            sizes_bytes[pool] += size_gib * GIB
        for pool in sorted(sizes_bytes.keys() - self._hypervisor.pools.shared):
            await make_spare_space(self._hypervisor, pool, 0, sizes_bytes[pool])
        for disk, pool, volume, size_gib in copied_volumes(desired, order):
            if by_file and disk not in images:
                continue
            if started or by_file:  # a crashed agent may have left the volume too small
                await self._hypervisor.delete_volume(pool, volume)
            key = desired.disks.key_of(disk)
            if disk in images:
                image, attempt = images[disk], order.generation
                await self._images.make(pool, volume, size_gib, image, attempt, key)
            else:
                await self._hypervisor.ensure_volume(pool, volume, size_gib, key=key)
        return True

    def _has_started(self, desired: Desired, order: MigrationOrder) -> bool:
        """Return whether the fence shows that the preparation for this order has started."""
        return self._fence.facts(desired.vm_id).arrival == order.generation

    async def _destroy_unstarted(self, desired: Desired, order: MigrationOrder) -> bool:
        """Destroy and undefine a domain that has not run; return whether none is left."""
        name, generation = desired.domain_name, order.generation
        end = await end_of(self._hypervisor, desired, order)
        if end.state is EndState.INCOMING:
            self._fence.check(desired.term, desired.vm_id, desired.revision)
            with contextlib.suppress(DomainNotFound):  # libvirtd ended it first
                await self._hypervisor.stop(name, generation)
            # A guest that was resumed just before the stop has run, so its domain stays defined.
            end = await end_of(self._hypervisor, desired, order)
        if end.state in _NEVER_RAN:
            self._fence.check(desired.term, desired.vm_id, desired.revision)
            await self._hypervisor.stop(name, generation)
            await self._hypervisor.undefine(name, generation)
            end = await end_of(self._hypervisor, desired, order)
        return end.state is EndState.ABSENT

    async def _check_volumes(self, desired: Desired, order: MigrationOrder) -> None:
        """Raise StateConflict if a volume of the copied disks exists before the preparation.

        The volume may be the guest's live disk, in a shared pool that ``shared_pools`` omits.
        """
        for pool, volume in await files_here(self._hypervisor, desired, order):
            raise StateConflict(f"pool {pool!r} already has a volume {volume!r} here")
        for file in order.memory:
            if file.name in await self._hypervisor.volumes(file.pool):
                raise StateConflict(f"pool {file.pool!r} already has a volume {file.name!r} here")

    async def _undefine_earlier(self, desired: Desired, order: MigrationOrder) -> None:
        domain = await self._hypervisor.domain(desired.domain_name)
        if domain is None:
            return
        if domain.vm_id != desired.vm_id or domain.generation >= order.generation:
            raise StateConflict(
                f"this node already has another domain named {desired.domain_name!r}"
            )
        await self._hypervisor.undefine(desired.domain_name, domain.generation, keep_log=True)

    async def _admit(self, desired: Desired, order: MigrationOrder) -> None:
        if self.target(desired, order) is not None:
            return
        layout = await self._hypervisor.layout(definition_of(desired, order.generation))
        facts = await self._hypervisor.facts()
        over_images = await self._images.find(desired, order)
        token = await self._relays.admit(relay_name(desired.vm_id, order.generation), order.peer)
        target = MigrationTarget(
            node_name=self._node.name,
            address=self._node.address,
            relay=self._node.relay_address,
            token=token,
            tls=facts.migration_tls,
            layout=layout,
            fetched_bytes=self._files.bytes_of(desired.vm_id),
            over_images=over_images,
        )
        self._targets[desired.vm_id] = (order.generation, target)
