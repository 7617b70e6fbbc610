"""Copies the disks of a VM at an import source into a new archive.

The archive is that of any backup, and has beside each disk the SHA-256 of each of its chunks. The
importer gets those of the last copy, and sends what differs. Now and then, and when the source
fails, what has come is committed as the unfinished copy, which is the base of the next one.
"""

from __future__ import annotations

import hashlib
import json
import threading
import time
from collections.abc import Mapping
from queue import Empty, Queue
from typing import Any

from borg.archive import Archive, Statistics

from shared.runtime.clock import SystemClock
from vault.engine import archives, damage, targets, unfinished
from vault.engine.chunks import ChunkStore, add_file
from vault.engine.faults import Fault
from vault.engine.order_types import CopyOrder
from vault.engine.repositories import Opened, Place, committing, writing
from vault.engine.save import CHUNK_BYTES, CHUNKER, FLOCK_WAIT_S, GIB, REPORT_PERIOD_S, Report
from vault.engine.settings import settings
from vault.engine.source_connection import FAILED, UNREACHABLE, SourceConnection
from vault.importer import frames
from vault.importer.frames import SUM_BYTES, ZEROS_SUM

SUMS_SUFFIX = ".sums"
COMMIT_PERIOD_S = 600.0
# The importer reports twice a second, unless a storage or a program hangs there.
IDLE_TIMEOUT_S = 300.0
# Frames that have come and were checked while borg stores an earlier one.
FRAMES_AHEAD = 16

assert CHUNK_BYTES == frames.PART_BYTES, "a part of the importer is a chunk"


def copy(place: Place, order: CopyOrder, report: Report) -> Mapping[str, Any]:
    """Return the new backup's entry for the index. Raises Fault."""
    targets.require(place)
    left = unfinished.Unfinished(place.url, order["vm"])
    unfinished.mark(settings.home, left)
    with writing(place, order["vm"], creates=True, wait_s=FLOCK_WAIT_S) as opened:
        if order["backup"] in opened.manifest.archives:
            return {"backup": archives.entry(archives.find(opened, order["backup"]))["backup"]}
        if not opened.manifest.archives:
            targets.register(place, order["vm"])
        backup = _Copy(place, opened, order, report).make()
        unfinished.clear(settings.home, left)
    return {"backup": backup}


class _Disk:
    """A disk as the repository has it: the last copy, with the parts that have come since.

    A chunk is None for zeros. ``sums`` are always those of ``chunks``.
    """

    def __init__(self, name: str, size: int) -> None:
        self.name = name
        self.size = size
        self.chunks: list[Any] = [None] * frames.count_parts(size)
        self.sums = bytearray(len(self.chunks) * SUM_BYTES)

    def length(self, number: int) -> int:
        return min(CHUNK_BYTES, self.size - number * CHUNK_BYTES)

    def put(self, number: int, chunk: Any, digest: bytes) -> None:
        self.chunks[number] = chunk
        self.sums[number * SUM_BYTES : (number + 1) * SUM_BYTES] = digest


class _Copy:
    """The new archive while it is made."""

    def __init__(self, place: Place, opened: Opened, order: CopyOrder, report: Report) -> None:
        self._place = place
        self._opened = opened
        self._order = order
        self._report = report
        self._store = ChunkStore(opened)
        self._stats = Statistics()
        self._disks = [_Disk(each["name"], each["size_bytes"]) for each in order["disks"]]
        # Chunks that came since the last commit; each counts a user until an archive has it.
        self._held: list[bytes] = []
        self._frames: Queue[tuple[bytes, bytes, bytes] | Fault] = Queue(FRAMES_AHEAD)
        self._started_at = SystemClock().now()
        self._started_s = self._committed_s = self._reported_s = time.monotonic()
        self._read = self._done = 0

    def make(self) -> dict[str, Any]:
        order = self._order
        self._report({"event": "progress", "done": 0})
        asked: dict[str, Any] = {
            "key": order["key"],
            "disks": order["disks"],
            "at_rest": order["at_rest"],
        }
        asked["snapshots"] = order["snapshots"]
        connection = SourceConnection(order["route"], {"do": "copy", **asked})
        try:
            has_base = self._load_base()
            for disk in self._disks:
                connection.send(frames.SUMS, bytes(disk.sums))
            threading.Thread(target=self._receive, args=(connection,), daemon=True).start()
            for disk in self._disks:
                self._take_disk(connection, disk)
            is_inconsistent = self._take_result(connection)
        except Fault as fault:
            connection.end()
            if self._held and fault.code in (FAILED, UNREACHABLE):
                self._commit_unfinished()
            raise
        finally:
            connection.end()
        return self._finish(has_base, is_inconsistent)

    def _load_base(self) -> bool:
        """Begin the disks as those of the newest archive; return whether that had any of them."""
        names = [info.name for info in self._opened.manifest.archives.list(sort_by=["ts"])]
        if not names:
            return False
        newest = archives.UNFINISHED if archives.UNFINISHED in names else names[-1]
        items = archives.items(archives.find(self._opened, newest))
        has_base = False
        for disk in self._disks:
            old = items.get(f"{disk.name}{archives.DISK_SUFFIX}")
            sums = items.get(f"{disk.name}{SUMS_SUFFIX}")
            if old is not None and sums is not None:
                has_base |= self._load_disk(disk, old, self._read_sums(sums))
        return has_base

    def _read_sums(self, item: Any) -> bytes:
        """Return the content of a file of sums, or nothing if it is damaged."""
        ids = [chunk.id for chunk in damage.saved_chunks(item)]
        lost = {each for each in ids if not damage.are_good(self._opened, [each])}
        if lost:
            self._store.damaged |= lost
            return b""
        found = zip(ids, self._opened.repository.get_many(ids), strict=True)
        return b"".join(self._opened.key.decrypt(each, data) for each, data in found)

    def _load_disk(self, disk: _Disk, old: Any, sums: bytes) -> bool:
        """Take over the chunks that are good; the others count as zeros, and so come again."""
        chunks = damage.saved_chunks(old)
        if len(sums) != len(chunks) * SUM_BYTES:
            return False
        for number, chunk in enumerate(chunks[: len(disk.chunks)]):
            digest = sums[number * SUM_BYTES : (number + 1) * SUM_BYTES]
            is_good = chunk.id == old.chunks[number].id and chunk.id not in self._store.damaged
            if is_good and digest != ZEROS_SUM and chunk.size == disk.length(number):
                disk.put(number, chunk, digest)
        return True

    def _receive(self, connection: SourceConnection) -> None:
        """Pass on each frame, with its sum if it has data, which is compared here."""
        try:
            while True:
                kind, body = connection.receive()
                digest = b""
                if kind == frames.DATA:
                    digest, body = body[:SUM_BYTES], body[SUM_BYTES:]
                    if len(body) > CHUNK_BYTES or hashlib.sha256(body).digest() != digest:
                        raise connection.protocol_error("a disk chunk has the wrong checksum")
                elif len(body) > CHUNK_BYTES:
                    raise connection.protocol_error("a message is too long")
                self._frames.put((kind, body, digest))
        except Fault as fault:
            self._frames.put(fault)

    def _next_frame(self) -> tuple[bytes, bytes, bytes]:
        try:
            frame = self._frames.get(timeout=IDLE_TIMEOUT_S)
            # Only an importer on the vault is trusted to limit its own waits.
            while self._order["route"]["local"] and frame == (frames.ALIVE, b"", b""):
                frame = self._frames.get(timeout=IDLE_TIMEOUT_S)
        except Empty:
            what = f"{self._order['route']['url']} has sent nothing for {IDLE_TIMEOUT_S:g} s"
            raise Fault(UNREACHABLE, f"{what}: its storage may be unresponsive") from None
        if isinstance(frame, Fault):
            raise frame
        return frame

    def _take_disk(self, connection: SourceConnection, disk: _Disk) -> None:
        number, before = 0, self._done
        while number < len(disk.chunks):
            kind, body, digest = self._next_frame()
            if kind == frames.DATA and len(body) == disk.length(number):
                chunk = self._store.store(body, self._stats)
                self._held.append(chunk.id)
                disk.put(number, chunk, digest)
                self._read += len(body)
                number += 1
            else:
                number = _take_run(connection, disk, number, kind, body)
            self._done = before + min(number * CHUNK_BYTES, disk.size)
            if time.monotonic() > self._reported_s + REPORT_PERIOD_S:
                self._reported_s = time.monotonic()
                self._report({"event": "progress", "done": self._done})
            if self._held and time.monotonic() > self._committed_s + COMMIT_PERIOD_S:
                self._commit_unfinished()

    def _take_result(self, connection: SourceConnection) -> bool:
        """Return whether the copy is not crash-consistent."""
        kind, body, _ = self._next_frame()
        try:
            is_inconsistent = json.loads(body)["many_moments"] if kind == frames.RESULT else None
        except (ValueError, LookupError, TypeError, RecursionError):
            is_inconsistent = None
        if not isinstance(is_inconsistent, bool) or (is_inconsistent and self._order["at_rest"]):
            raise connection.protocol_error("the copy ended unexpectedly")
        return is_inconsistent

    def _commit_unfinished(self) -> None:
        self._commit(self._build(archives.UNFINISHED), {})

    def _finish(self, has_base: bool, is_inconsistent: bool) -> dict[str, Any]:
        order = self._order
        archive = self._build(order["backup"])
        self._add_content(archive, archives.RECORD, order["record"].encode())
        backup = {
            "id": order["backup"],
            "at": self._started_at.isoformat(),
            "mode": "incremental" if has_base else "full",
            "disks": [disk.name for disk in self._disks],
            "size_gib": -(-sum(disk.size for disk in self._disks) // GIB),
            "read_bytes": self._read,
            "kept_bytes": self._stats.usize + archive.stats.usize,
            "took_s": round(time.monotonic() - self._started_s, 3),
            "many_moments": is_inconsistent,
        }
        self._commit(
            archive, {"vm_name": order["vm_name"], "tenant": order["tenant"], "backup": backup}
        )
        return backup

    def _build(self, name: str) -> Any:
        """Return a new archive with the disks as they are now, in place of the unfinished one.

        At each commit, archives are the only users of chunks: a process that is killed leaves
        none that could never be freed.
        """
        opened = self._opened
        has_earlier = archives.UNFINISHED in opened.manifest.archives
        earlier = archives.find(opened, archives.UNFINISHED) if has_earlier else None
        archive = Archive(
            opened.repository,
            opened.key,
            opened.manifest,
            f"{name}.draft",  # the name is given when it is saved, and is free by then
            cache=opened.cache,
            create=True,
            chunker_params=CHUNKER,
        )
        archive.name = name
        for disk in self._disks:
            path = f"{disk.name}{archives.DISK_SUFFIX}"
            add_file(archive, path, self._refer_to_chunks(archive, disk), disk.size)
            self._add_content(archive, f"{disk.name}{SUMS_SUFFIX}", bytes(disk.sums))
        for chunk in self._held:
            opened.cache.chunk_decref(chunk, Statistics())
        self._held = []
        if earlier is not None:
            earlier.delete(earlier.stats)
        return archive

    def _refer_to_chunks(self, archive: Any, disk: _Disk) -> list[Any]:
        zeros: dict[int, Any] = {}  # by length
        entries = []
        for number, chunk in enumerate(disk.chunks):
            length = disk.length(number)
            if chunk is None and length not in zeros:
                entry = zeros[length] = self._store.store(bytes(length), archive.stats)
            else:
                entry = self._opened.cache.chunk_incref((chunk or zeros[length]).id, archive.stats)
            entries.append(entry)
        return entries

    def _add_content(self, archive: Any, path: str, data: bytes) -> None:
        pieces = (data[start : start + CHUNK_BYTES] for start in range(0, len(data), CHUNK_BYTES))
        chunks = [self._store.store(piece, archive.stats) for piece in pieces]
        add_file(archive, path, chunks, len(data))

    def _commit(self, archive: Any, about: Mapping[str, Any]) -> None:
        with committing(self._place, self._order["vm"], self._opened):
            archive.save(comment=json.dumps(about))
        self._store.note_repairs()
        self._committed_s = time.monotonic()


def _take_run(
    connection: SourceConnection, disk: _Disk, first: int, kind: bytes, body: bytes
) -> int:
    """Take in parts that are as before, or zeros; return the number of the part after them."""
    if kind not in (frames.SAME, frames.ZEROS) or len(body) != frames.COUNT.size:
        raise connection.protocol_error(f"disk {disk.name} is truncated at {first} MiB")
    after: int = first + frames.COUNT.unpack(body)[0]
    if not first < after <= len(disk.chunks):
        raise connection.protocol_error(f"disk {disk.name} does not have the requested size")
    if kind == frames.ZEROS:
        disk.chunks[first:after] = [None] * (after - first)
        disk.sums[first * SUM_BYTES : after * SUM_BYTES] = ZEROS_SUM * (after - first)
    return after
