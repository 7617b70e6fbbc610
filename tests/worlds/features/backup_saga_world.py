"""A VM with a disk, a node that marks what its guest writes, and a simulated vault."""

from __future__ import annotations

from typing import Any

from controlplane.features.backups.commands.backups import RequestBackup
from controlplane.features.backups.sagas.backup import BACKING_UP
from controlplane.features.backups.simulated import SimulatedLink, SimulatedVault, SimulatedVaults
from shared.derived.problems import problem, problem_of
from shared.errors import NodeUnreachable, NovacronError
from shared.messages.backup_orders import BackupJobState, BackupOrder, EndSending, SendDisks
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import Stage
from shared.model import DiskSpec, Operation
from shared.records.backups import Backup, BackupSeries, BackupTarget, Vault, series_id
from shared.runtime.codec import pack, unpack
from tests.worlds.core.fence_world import FenceWorld
from tests.worlds.core.world import BORN, USER

TARGET, OTHER_TARGET = "backup-target-1", "backup-target-2"
ADDRESS = "cellar:8446"
ROOT = DiskSpec(name="root", size_gib=1)


class BackupWorld(FenceWorld):
    """The VM ``db`` on ``n1``; ``blocks`` are its disk's, and ``marks`` those that were written
    since each checkpoint.
    """

    def __init__(self) -> None:
        super().__init__()
        self.vaults = self.all_vaults = SimulatedVaults(self.loop_clock)
        self.vault = self.all_vaults.at[ADDRESS] = SimulatedVault(self.loop_clock)
        self.put(Vault(id="vault-1", name="cellar", created_at=BORN, address=ADDRESS))
        for target in (TARGET, OTHER_TARGET):
            url = f"/backup/{target}"
            self.vault.targets[target] = url
            self.put(
                BackupTarget(id=target, name=target, created_at=BORN, vault="vault-1", url=url)
            )
        self.db = self.running("db", disks=(ROOT,))
        self.blocks: dict[int, int] = {}
        self.marks: dict[str, set[int]] = {}
        self.works: dict[str, list[SimulatedLink]] = {}
        self.orders: list[BackupOrder] = []
        self.missing_disks: tuple[str, ...] = ()
        self.write(1, 2, 3)

    def put(self, record: Any) -> None:
        self.state.put(record, self.state.revision + 1)

    def write(self, *blocks: int) -> None:
        """Have the guest write something new into some blocks."""
        for block in blocks:
            self.blocks[block] = self.blocks.get(block, 0) + 1
            for marked in self.marks.values():
                marked.add(block)

    def restart_agent(self) -> None:
        """Lose all work under way; the marks are in the disk's file."""
        for links in self.works.values():
            for link in links:
                link.close()
        self.works.clear()

    def request(self, vm_id: str = "", target: str = TARGET, plan: str = "") -> Any:
        return RequestBackup(
            vm_id=vm_id or self.db,
            target_id=target,
            steps=BACKING_UP.names,
            no_return=BACKING_UP.no_return,
            by=USER,
            plan=plan,
        )

    async def back_up(self, target: str = TARGET) -> Operation:
        return await self.play(self.commit(self.request(target=target)))

    def series(self, target: str = TARGET) -> BackupSeries:
        found = self.state.find(BackupSeries, series_id(self.db, target))
        assert found is not None
        return found

    def newest(self, target: str = TARGET) -> Backup:
        return self.series(target).backups[-1]

    def restored(self, target: str = TARGET) -> dict[int, int]:
        """Return what the newest backup would restore."""
        archive = self.vault.archives[target, self.db][self.newest(target).id]
        return archive.disks["root"]

    async def ask(self, node_id: str, query: Query) -> bytes:
        if query.kind is not QueryKind.BACKUP:
            return await super().ask(node_id, query)
        if node_id not in self.connected:
            raise NodeUnreachable("the node is not connected")
        order: BackupOrder = unpack(query.payload, BackupOrder)  # type: ignore[arg-type]
        self.orders.append(order)
        if isinstance(order, EndSending):
            for link in self.works.pop(order.work, []):
                link.close()
            self.marks = {name: each for name, each in self.marks.items() if name in order.keep}
            return pack(BackupJobState(stage=Stage.DONE))
        assert isinstance(order, SendDisks)
        return pack(self._send(order))

    def _send(self, order: SendDisks) -> BackupJobState:
        marked = self.marks.get(order.base)
        full = {"root": "nothing marks them"} if order.base and marked is None else {}
        if order.work not in self.works and not order.tokens:
            return BackupJobState(stage=Stage.FAILED, problem=problem("no_token", "it is unknown"))
        if order.work not in self.works:
            self.works[order.work] = []
            changed = None if marked is None else frozenset(marked)
            try:
                link = self.all_vaults.save(order.vault, order.tokens["root"], self.blocks, changed)
            except NovacronError as error:
                return BackupJobState(stage=Stage.FAILED, problem=problem_of(error))
            self.works[order.work].append(link)
            kept = {order.base, *order.keep}
            self.marks = {name: each for name, each in self.marks.items() if name in kept}
            self.marks[order.checkpoint] = set()
        if not all(link.is_open for link in self.works[order.work]):
            return BackupJobState(
                stage=Stage.FAILED, problem=problem("connection_lost", "it broke")
            )
        return BackupJobState(
            stage=Stage.DONE, full=full, quiesced=True, missing_disks=self.missing_disks
        )
