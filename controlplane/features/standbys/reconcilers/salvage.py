"""Has nodes make the files of the volumes that were disks of VMs before a start from a copy.

That is the VM's old node, or for a shared pool any other one while the old node is proven off.
Either only adds an empty overlay, and writes to none of the old files.
"""

from __future__ import annotations

import logging

from controlplane.commands.restored import is_recovering
from controlplane.features.standbys.commands.salvage import NoteSalvaged
from controlplane.features.standbys.sagas.jobs import ask_standby_node
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import DiskMissing, NovacronError
from shared.journals.standby_starts import Salvage
from shared.messages.standby_orders import SalvageDisk
from shared.messages.vault import Stage
from shared.model import Node, Vm
from shared.parts.attachments import PoolFile
from shared.records.volumes import Volume

log = logging.getLogger("controlplane.reconcilers.standby.salvage")


class SalvageVolumes:
    name = "salvaged volumes"
    # People wait for the missing minutes once the node is back.
    period_s = 2.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        if is_recovering(self._term.state.cluster()):
            return
        for volume in [stored.record for stored in self._term.state.volumes.values()]:
            salvage = volume.salvage
            if salvage is not None and salvage.tops and (node_id := self._node(volume, salvage)):
                await self._salvage(node_id, volume, salvage)

    def _node(self, volume: Volume, salvage: Salvage) -> str | None:
        """Return a node that reaches the files, once the guest that had the disk has ended."""
        state, trusts = self._term.state, self._term.sessions.trusts
        vm, old = state.find(Vm, salvage.vm), state.find(Node, volume.node or "")
        if old is not None and old.is_off and volume.pool in old.shared_pools:
            nodes = (stored.record for stored in state.nodes.values())
            sharing = (node for node in nodes if volume.pool in node.usable_shared_pools)
            return next(
                (n.id for n in sharing if n.unreachable_since is None and trusts(n.id)), None
            )
        left = () if vm is None else vm.status.leftovers
        is_left = any(each.node == volume.node for each in left)
        return volume.node if not is_left and trusts(volume.node or "") else None

    async def _salvage(self, node_id: str, volume: Volume, salvage: Salvage) -> None:
        order = SalvageDisk(
            vm=salvage.vm,
            domain_name=salvage.domain_name,
            disk=salvage.disk,
            file=PoolFile(pool=volume.pool, name=volume.files[-1]),
            size_gib=volume.size_gib,
            tops=salvage.tops,
            key=volume.key,
        )
        self._term.sessions.keys.lend(volume, node_id)
        try:
            job = await ask_standby_node(self._term.sessions.ask, node_id, order)
        except NovacronError as error:
            log.warning("volume %s cannot be created yet: %s", volume.name, error)
            return
        if job.stage is Stage.DONE:
            noted = NoteSalvaged(volume_id=volume.id, files=job.chains[0].files)
            await self._term.applier.submit(noted)
        elif job.problem is not None and job.problem.code == DiskMissing.code:
            await self._term.applier.submit(NoteSalvaged(volume_id=volume.id, files=()))
        elif job.problem is not None:
            log.warning("volume %s cannot be created yet: %s", volume.name, job.problem.detail)
