"""Reads the disks of a backup for the process that uploads them to a cloud.

That process asks for each disk that the cloud lacks, and for each piece, so neither holds more than
a few pieces.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Mapping
from typing import Any, BinaryIO, cast

from vault.engine import archives, targets
from vault.engine.disks import ArchivedDisk, DamagedDisk, TargetGone
from vault.engine.extract import qcow2_bytes, write_qcow2
from vault.engine.faults import Fault
from vault.engine.order_types import SendOrder
from vault.engine.repositories import Place, reading
from vault.engine.save import REPORT_PERIOD_S, Report
from vault.engine.source_connection import SourceConnection
from vault.importer import frames


def send(place: Place, order: SendOrder, report: Report) -> Mapping[str, Any]:
    """Return once the provider has accepted all disks. Raises Fault."""
    targets.check(place)
    backup, artifacts = order["backup"], order["artifacts"]
    with reading(place, order["vm"]) as opened:
        found, lock = archives.disk_items(archives.find(opened, backup)), threading.Lock()
        if missing := sorted(artifacts.keys() - found.keys()):
            raise Fault("backup_damaged", f"backup {backup} has no disk {', '.join(missing)}")
        disks = {name: ArchivedDisk(name, found[name], opened, lock) for name in artifacts}
        report({"event": "progress", "done": 0, "total": sum(d.size for d in disks.values())})
        asked = {"do": "upload", "artifacts": artifacts}
        connection = SourceConnection(order["route"], asked)
        try:
            _Feed(connection, disks, report).serve()
        except DamagedDisk as error:
            detail = f"{error.strerror} in backup {backup}: restore an earlier or a later one"
            raise Fault("backup_damaged", detail) from error
        except TargetGone as error:
            raise Fault("unavailable", f"{place.url} cannot be read: {error}") from error
        finally:
            connection.end()
    return {}


class _Feed:
    """It is also the file into which ``write_qcow2`` writes."""

    def __init__(
        self, connection: SourceConnection, disks: dict[str, ArchivedDisk], report: Report
    ) -> None:
        self._connection, self._disks, self._report = connection, disks, report
        self._reported_s = 0.0
        # Of the current disk: where it begins among all, its size, and the length of its stream.
        self._before = self._size = self._length = self._offset = 0

    def serve(self) -> None:
        while (frame := self._receive())[0] != frames.RESULT:
            if frame[0] == frames.WANT:
                self._send_disk(**json.loads(frame[1]))

    def write(self, data: bytes | memoryview) -> None:
        if data:
            self._send_piece(frames.OFFSET.pack(self._offset) + data)
            self._offset += len(data)
        if time.monotonic() > self._reported_s + REPORT_PERIOD_S:
            self._reported_s = time.monotonic()
            done = self._before + self._size * self._offset // self._length
            self._report({"event": "progress", "done": done})

    def flush(self) -> None:
        pass

    def _send_disk(self, name: str, as_qcow2: bool) -> None:
        disk, earlier = self._disks[name], list(self._disks).index(name)
        self._before = sum(each.size for each in list(self._disks.values())[:earlier])
        self._size, self._offset = disk.size, 0
        self._length = qcow2_bytes(disk) if as_qcow2 else disk.size
        self._connection.send(frames.SIZE, frames.OFFSET.pack(self._length))
        if as_qcow2:
            write_qcow2(disk, cast(BinaryIO, self))
        for piece in () if as_qcow2 else disk.read(0, disk.size):
            if isinstance(piece, int):
                self._offset += piece
            else:
                self.write(piece)
        self._send_piece(b"")

    def _send_piece(self, body: bytes) -> None:
        if self._receive()[0] != frames.MORE:
            raise self._connection.protocol_error("the upload ended unexpectedly")
        self._connection.send(frames.PIECE, body)

    def _receive(self) -> tuple[bytes, bytes]:
        while (frame := self._connection.receive())[0] == frames.ALIVE:
            pass
        return frame
