"""Runs one engine: it takes an order from the vault, carries it out, and reports.

The program's standard input is the channel to the vault. So no passphrase is ever on a command line
or in an environment that others can read.
"""

from __future__ import annotations

import os
import shlex
import socket
import sys
import traceback
from pathlib import Path
from typing import NoReturn, cast

from vault.engine.channel import Channel
from vault.engine.faults import explained, message
from vault.engine.order_types import EngineSettings, Order
from vault.engine.settings import settings

FAILED = 1


def main() -> None:
    channel = Channel(socket.socket(fileno=os.dup(0)))
    with Path(os.devnull).open("rb") as null:  # nothing that borg asks gets an answer
        os.dup2(null.fileno(), 0)
    order, descriptors = channel.receive()
    try:
        _prepare(order["settings"], order["passphrase"])
        # borg reads its environment when it is loaded.
        from vault.engine.orders import execute

        execute(cast(Order, order), descriptors, channel)
    except BaseException as error:
        fault = explained(error, order["url"])
        if fault.code == "internal":
            traceback.print_exc()
        channel.send(message(fault))
        sys.exit(FAILED)
    finally:
        settings.ssh_log.unlink(missing_ok=True)


def _prepare(given: EngineSettings, passphrase: str) -> None:
    """Set up borg for this process; ``ssh`` is the command line that reaches other machines."""
    settings.home, settings.holder = Path(given["home"]), given["holder"]
    settings.public_key, settings.run = Path(given["key"]), given["run"]
    settings.home.mkdir(mode=0o700, parents=True, exist_ok=True)
    os.umask(0o077)
    sys.argv = ["novacron-vault"]  # borg writes it into each archive
    os.environ |= {
        "BORG_BASE_DIR": given["home"],
        "BORG_HOST_ID": given["holder"],
        "BORG_PASSPHRASE": passphrase,
        "BORG_RSH": f"{given['ssh']} -E {shlex.quote(str(settings.ssh_log))}",
    }
    # While it is loaded, borg asks for this machine's name, which takes long without a DNS server.
    look_up, socket.getaddrinfo = socket.getaddrinfo, _find_nothing
    try:
        from borg import platform
        from borg.logger import setup_logging
    finally:
        socket.getaddrinfo = look_up
    assert platform.hostid == settings.holder
    setup_logging(level="warning")


def _find_nothing(*_: object, **__: object) -> NoReturn:
    raise OSError("no names are looked up now")
