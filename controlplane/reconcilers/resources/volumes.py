"""Looks after the files of detached volumes, through a node that has them."""

from __future__ import annotations

import logging

from controlplane.commands.resources.volumes import NoteVolumeGone, NoteVolumePivot
from controlplane.commands.transaction import Author
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.disk_merges import possible_files
from shared.errors import NovacronError
from shared.messages.queries import FilesToDelete, Query, QueryKind, RetainedFiles
from shared.model import Node
from shared.parts.attachments import PoolFile
from shared.records.volumes import Volume
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)

BY = Author("leader")


class DeleteVolumes:
    name = "deleted volumes"
    # A user expects the freed space soon; a node may be away for days.
    period_s = 5.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        for volume in [stored.record for stored in self._term.state.volumes.values()]:
            node_id = self._holder(volume) if volume.deleting else None
            if node_id is None:
                continue
            try:
                answer = await self._term.sessions.ask(node_id, _question(volume))
                # Agents of 0.4 send an empty answer.
                retained = unpack(answer, RetainedFiles).kept if answer else ()
            except NovacronError as error:
                log.warning(
                    "cannot delete the files of %s yet, and will retry: %s", volume.id, error
                )
                continue
            await self._term.applier.submit(
                NoteVolumeGone(volume_id=volume.id, kept=retained, by=BY)
            )

    def _holder(self, volume: Volume) -> str | None:
        """Return a connected node that has the volume's files."""
        if volume.salvage is not None and volume.salvage.tops:
            return None  # A guest may still write to them.
        if volume.node is not None and self._term.sessions.greeted(volume.node):
            return volume.node
        for node_id in self._term.sessions.connected():
            inventory = self._term.state.nodes[node_id].record.inventory
            pools = () if inventory is None else inventory.pools
            if any(pool.name == volume.pool and pool.shared for pool in pools):
                return node_id
        return None


class ConcludeVolumePivots:
    """Finds the top file of each volume that left its VM while a pivot was open."""

    name = "pivots of detached volumes"
    period_s = 5.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        for volume in [stored.record for stored in self._term.state.volumes.values()]:
            if volume.pivot is None or volume.vm is not None or volume.deleting:
                continue
            if (node_id := self._reader(volume)) is None:
                continue
            query = Query(
                id=f"pivot-{volume.id}",
                kind=QueryKind.PIVOT,
                vm_id="",
                domain_name="",
                payload=pack(volume.pivot),
            )
            try:
                is_made = unpack(await self._term.sessions.ask(node_id, query), bool)
            except NovacronError as error:
                log.warning("cannot check the files of %s yet: %s", volume.id, error)
                continue
            await self._term.applier.submit(
                NoteVolumePivot(volume_id=volume.id, pivot=volume.pivot, is_made=is_made)
            )

    def _reader(self, volume: Volume) -> str | None:
        """Return a node whose files tell the result.

        A local pool's do once the node has removed its old domains (``Pivots.settle``).
        """
        state, trusts = self._term.state, self._term.sessions.trusts
        own = state.find(Node, volume.node or "")
        if own is not None and volume.pool not in own.shared_pools:
            vms = (state.vms[vm_id].record for vm_id in state.vm_ids_on(own.id))
            is_left = any(left.node == own.id for vm in vms for left in vm.status.leftovers)
            return own.id if trusts(own.id) and not is_left else None
        nodes = (stored.record for stored in state.nodes.values())
        sharing = (node for node in nodes if volume.pool in node.usable_shared_pools)
        return next((n.id for n in sharing if n.unreachable_since is None and trusts(n.id)), None)


def _question(volume: Volume) -> Query:
    others = () if volume.salvage is None else volume.salvage.other_files
    names = (*possible_files(volume), *others)
    files = tuple(PoolFile(pool=volume.pool, name=name) for name in names)
    return Query(
        id=f"delete-{volume.id}",
        kind=QueryKind.DELETE_FILES,
        vm_id="",
        domain_name="",
        payload=pack(FilesToDelete(files=files)),
    )
