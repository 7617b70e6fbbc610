"""Offers disks of a backup to nodes, over as many connections as they open."""

from __future__ import annotations

import contextlib
import os
import socket
import sys
import threading
import time
from typing import NoReturn

from vault.engine import archives
from vault.engine.channel import Channel
from vault.engine.damage import lost_parts
from vault.engine.disks import ArchivedDisk, DamagedDisk
from vault.engine.faults import Fault
from vault.engine.inbox import follow
from vault.engine.nbd_server import NbdServer
from vault.engine.order_types import OfferOrder
from vault.engine.repositories import Place, reading
from vault.engine.save import REPORT_PERIOD_S


def offer(place: Place, order: OfferOrder, channel: Channel) -> NoReturn:
    """Serve until the vault ends this process.

    Raises Fault if a disk is not in the backup, or is known to be damaged and the order does not
    allow that. A guest that reads from the backup already keeps its disks: it gets an error for
    each lost part.
    """
    backup, names, allow_damaged = order["backup"], order["disks"], order["allow_damaged"]
    with reading(place, order["vm"]) as opened:
        found = archives.disk_items(archives.find(opened, backup))
        missing = [name for name in names if name not in found]
        if missing:
            raise Fault("backup_damaged", f"backup {backup} has no disk {', '.join(missing)}")
        if not allow_damaged and not order["is_repeated"]:
            lost = {name: lost_parts(opened, found[name]) for name in names}
            named = [f"{name} ({number} parts)" for name, number in lost.items() if number]
            if named:
                raise _refusal(backup, f"disk {', '.join(named)} is damaged")

        def report(error: DamagedDisk) -> None:
            fault = _refusal(backup, error.strerror or "")
            channel.send({"event": "damaged", "detail": fault.detail})

        lock = threading.Lock()
        disks = {
            name: ArchivedDisk(
                name, found[name], opened, lock, allow_damaged=allow_damaged, report=report
            )
            for name in names
        }
        total = sum(disk.size for disk in disks.values())
        channel.send({"event": "ready", "total": total})
        del found

        def serve(name: str, connection: socket.socket) -> None:
            with connection, contextlib.suppress(EOFError, ConnectionError):
                try:
                    NbdServer(connection, disks[name]).run()
                except (EOFError, OSError):
                    raise
                except Exception as error:
                    # The target has gone. A new process reopens it for the node's next attempt.
                    sys.stderr.write(f"disk {name} of {backup} cannot be read: {error}\n")
                    os._exit(1)

        follow(channel, serve)
        last = 0
        while True:
            time.sleep(REPORT_PERIOD_S)
            done = sum(disk.bytes_read for disk in disks.values())
            if done != last:
                last = done
                channel.send({"event": "progress", "done": done, "total": total})


def _refusal(backup: str, damage: str) -> Fault:
    return Fault(
        "backup_damaged",
        f"{damage} in backup {backup}: restore an earlier or a later one, or use --allow-damaged "
        "to replace the lost parts with zeros",
    )
