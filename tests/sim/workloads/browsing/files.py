"""Lists and downloads the files of backups, and compares them with what the backups have.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import io
import random
import tarfile
from collections import Counter
from collections.abc import Mapping
from contextlib import aclosing
from functools import partial

from agent.simulated.file_helpers import BLOCKS_FILE, SAMPLES, blocks_text
from controlplane.features.backup_files.schemas import FileContentQuery, FileListQuery
from controlplane.features.backup_files.services.files import download_files, list_files
from controlplane.features.backups.simulated_buckets import Archive
from controlplane.services.context import Context, Principal
from shared.journals.backups import BrowseJournal
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.observers.events import WrongFile
from tests.sim.observers.replay import Replay
from tests.sim.workloads.browsing.witness import HelperWitness

ASK_S = (1.0, 20.0)
# More than a tenant has helpers.
NEWEST = 4
LARGE_FILE = "var/log/syslog"


async def download(
    backup: str, path: str, context: Context, who: Principal, pause_s: float = 0.0
) -> bytes:
    """Return a file or an archive; the client takes ``pause_s`` for each piece."""
    query = FileContentQuery(path=path, allow_clear=True)
    attachment = await download_files(context, who, backup, query)
    content = bytearray()
    async with aclosing(attachment.pieces) as pieces:
        async for piece in pieces:
            content += piece
            await asyncio.sleep(pause_s)
    return bytes(content)


class BackupFiles:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster, self._replay = cluster, replay
        self._rng = random.Random(f"backup files of {seed}")
        self._client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "files-")
        self._client.outcomes = outcomes
        witness = self._witness = HelperWitness(cluster, replay)
        self.faults, self.complaints = witness.faults, witness.complaints

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        async with asyncio.TaskGroup() as tasks:
            while loop.time() < end_s:
                await asyncio.sleep(self._rng.uniform(*ASK_S))
                archives = self._witness.archives()
                for backup in sorted(archives)[-NEWEST:]:
                    if archives[backup].disks and self._rng.random() < 0.4:
                        tasks.create_task(self._ask(archives[backup]))

    async def _ask(self, archive: Archive) -> None:
        """Ask for something on a disk, and disturb about a third of the requests."""
        rng, backup = self._rng, archive.backup
        disk = rng.choice(backup.disks)
        system = "2" if disk == backup.disks[0] else "0"
        files = {**SAMPLES[system], BLOCKS_FILE: blocks_text(archive.disks[disk])}
        name = rng.choice(("", BLOCKS_FILE, *{LARGE_FILE} & files.keys()))
        verb, work = rng.choice((("list files", self._list), *[("get file", self._get)] * 3))
        async with asyncio.TaskGroup() as tasks:
            if rng.random() < 0.35:
                tasks.create_task(self._disturb(backup.id))
            await self._client.attempt(
                verb, partial(work, backup.id, f"/{disk}/{system}", name, files)
            )

    async def _list(
        self,
        backup: str,
        top: str,
        _: str,
        files: Mapping[str, bytes | str],
        context: Context,
        who: Principal,
    ) -> None:
        view = await list_files(context, who, backup, FileListQuery(path=top))
        if [item.name for item in view.items] != sorted({name.split("/")[0] for name in files}):
            self._cluster.observe(WrongFile(f"the listing of {top} in {backup} differs"))

    async def _get(
        self,
        backup: str,
        top: str,
        name: str,
        files: Mapping[str, bytes | str],
        context: Context,
        who: Principal,
    ) -> None:
        pause_s = self._rng.choice((0.0, 0.0, 1.0, 10.0))
        content = await download(backup, f"{top}/{name}", context, who, pause_s)
        if content != files[name] if name else _unpacked(content) != files:
            self._cluster.observe(WrongFile(f"the download of {top}/{name} from {backup} differs"))

    async def _disturb(self, backup: str) -> None:
        """Cancel the helper, or break its node's connections, as it begins to answer."""
        rng, operations = self._rng, self._replay.operations
        for _ in range(rng.randrange(1, 60)):
            await asyncio.sleep(rng.uniform(0.03, 0.12))
            operation = next((op for op in operations.values() if op.target == backup), None)
            if operation is not None and operation.phase == "serve":
                break
        if operation is None or not isinstance(operation.saga, BrowseJournal):
            return
        if rng.random() < 0.3 or not operation.saga.node:
            await self._client.cancel(operation.id)
            return
        for replica in self._cluster.replicas:
            self._cluster.network.break_streams(self._replay.names[operation.saga.node], replica)


def _unpacked(archive: bytes) -> dict[str, bytes | str] | None:
    """Return the files and links below an archive's top; None if it is invalid."""
    try:
        with tarfile.open(fileobj=io.BytesIO(archive), encoding="utf-8") as tar:
            members = (member for member in tar if not member.isdir())
            return {
                member.name.partition("/")[2]: member.linkname or tar.extractfile(member).read()
                for member in members
            }
    except tarfile.TarError:
        return None
