"""Tests which files of backups an agent takes for its own."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from agent.libvirt.disks.backups import LibvirtBackups
from agent.libvirt.settings import LibvirtSettings


class Pool:
    def __init__(self, files: list[str]) -> None:
        self.files = files

    def isActive(self) -> bool:
        return True

    def refresh(self, flags: int) -> None:
        """Its files are known."""

    def listAllVolumes(self) -> list[Volume]:
        return [Volume(self, name) for name in self.files]

    def storageVolLookupByName(self, name: str) -> Volume:
        return Volume(self, name)


class Volume:
    def __init__(self, pool: Pool, name: str) -> None:
        self._pool = pool
        self._name = name

    def name(self) -> str:
        return self._name

    def info(self) -> tuple[int, int, int]:
        return (0, 0, 0)

    def delete(self, flags: int) -> None:
        self._pool.files.remove(self._name)


async def test_an_agent_leaves_the_files_of_other_nodes_in_a_shared_pool() -> None:
    theirs = "novacron-scratch-n1@vm-9-root.qcow2"
    pool = Pool(["vm-9-root.qcow2", theirs, "novacron-scratch-n2@vm-8-root.qcow2"])
    connection = SimpleNamespace(
        storagePoolLookupByName=lambda name: pool, listAllDomains=lambda flags: []
    )

    async def call(name: str, work: Any) -> Any:
        return work(connection)

    async def read(work: Any) -> Any:
        return work(connection)

    link = cast(Any, SimpleNamespace(add_connection_pool=lambda *_: None, read=read))
    settings = LibvirtSettings(node="n2", pools=("nfs",), shared_pools=("nfs",))
    pools = cast(Any, SimpleNamespace(call=call, offered={"nfs": True}))
    await LibvirtBackups(link, pools, settings, cast(Any, None)).end_leftovers()
    assert pool.files == ["vm-9-root.qcow2", theirs]
