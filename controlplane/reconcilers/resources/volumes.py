"""Deletes the files of deleted volumes, through the node that has them."""

from __future__ import annotations

import logging

from controlplane.commands.resources.volumes import NoteVolumeGone
from controlplane.commands.transaction import Author
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import NovacronError
from shared.messages.queries import FilesToDelete, Query, QueryKind, RetainedFiles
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


def _question(volume: Volume) -> Query:
    others = () if volume.salvage is None else volume.salvage.other_files
    files = tuple(PoolFile(pool=volume.pool, name=name) for name in (*volume.files, *others))
    return Query(
        id=f"delete-{volume.id}",
        kind=QueryKind.DELETE_FILES,
        vm_id="",
        domain_name="",
        payload=pack(FilesToDelete(files=files)),
    )
