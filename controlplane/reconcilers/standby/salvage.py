"""Has a node that has returned make the files of the volumes that were its VMs' disks."""

from __future__ import annotations

import logging

from controlplane.commands.restored import is_recovering
from controlplane.commands.standby.salvage import NoteSalvaged
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sagas.standby_work import ask_standby_node
from shared.attachments import PoolFile
from shared.errors import DiskMissing, NovacronError
from shared.model import Vm
from shared.standby_orders import SalvageDisk
from shared.standby_starts import Salvage
from shared.vault import Stage
from shared.volumes import Volume

log = logging.getLogger(__name__)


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
            if salvage is not None and salvage.tops and self._is_free(volume, salvage):
                await self._salvage(volume, salvage)

    def _is_free(self, volume: Volume, salvage: Salvage) -> bool:
        """Return whether the volume's node answers, and has ended the guest that had the disk."""
        vm = self._term.state.find(Vm, salvage.vm)
        left = () if vm is None else vm.status.leftovers
        is_left = any(each.node == volume.node for each in left)
        return not is_left and self._term.sessions.trusts(volume.node or "")

    async def _salvage(self, volume: Volume, salvage: Salvage) -> None:
        order = SalvageDisk(
            vm=salvage.vm,
            domain_name=salvage.domain_name,
            disk=salvage.disk,
            file=PoolFile(pool=volume.pool, name=volume.files[-1]),
            size_gib=volume.size_gib,
            tops=salvage.tops,
        )
        try:
            work = await ask_standby_node(self._term.sessions.ask, volume.node or "", order)
        except NovacronError as error:
            log.warning("volume %s cannot be made yet: %s", volume.name, error)
            return
        if work.stage is Stage.DONE:
            noted = NoteSalvaged(volume_id=volume.id, files=work.chains[0].files)
            await self._term.applier.submit(noted)
        elif work.problem is not None and work.problem.code == DiskMissing.code:
            await self._term.applier.submit(NoteSalvaged(volume_id=volume.id, files=()))
        elif work.problem is not None:
            log.warning("volume %s cannot be made yet: %s", volume.name, work.problem.detail)
