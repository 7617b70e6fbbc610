"""Runs the relay between this node's QEMU and a vault's export, as a process.

QEMU opens a disk again at each start of its guest and after each cut. So the relay takes many
connections, and calls the vault for each. It ends when none has come for long. Standard library
only, as for all relay processes.
"""

from __future__ import annotations

import contextlib
import json
import socket
import ssl
import threading
import time
from pathlib import Path

from agent.relay.dial import listening
from agent.relay.files import claim, export_file, fault_file, own_key, place_file
from agent.relay.orders import ExportOrder, VaultAddress, export_order
from agent.relay.process import READY, answer, begin, log, set_up_log
from shared.relay import link as relay_link
from shared.relay.pump import Pump
from shared.text.addresses import host_and_port

# The directory of the socket admits QEMU only, so everybody who gets there may connect.
_OPEN_SOCKET = 0o111
# A disk has one user. Another one may begin while the first still ends.
CONNECTIONS_MAX = 4
RETRY_PERIOD_S = 0.5


def main() -> None:
    order = export_order(begin(handed_over=0))
    set_up_log(order.log_fields, in_journal=order.in_journal)
    mark = export_file(Path(order.directory), order.name)
    if not claim(mark, own_key()):
        answer("a relay of that name is already open")
        return
    try:
        with listening(Path(order.socket), _OPEN_SOCKET) as listener:
            answer(READY)
            _serve(listener, order)
    except OSError as error:
        log("warning", "a relay failed", relay=order.name, reason=str(error))
        mark.unlink(missing_ok=True)  # before the answer, after which the agent ends this process
        answer(str(error))
    else:
        # The token first: an agent that opens the relay again meanwhile writes it again.
        place_file(mark.parent, order.name).unlink(missing_ok=True)
        mark.unlink(missing_ok=True)


def _serve(listener: socket.socket, order: ExportOrder) -> None:
    """Relay each connection in a thread, until none has come for long."""
    listener.settimeout(order.idle_limit_s)
    relaying: list[threading.Thread] = []
    while True:
        try:
            local, _ = listener.accept()
        except TimeoutError:
            if not any(each.is_alive() for each in relaying):
                return
            continue
        relaying = [each for each in relaying if each.is_alive()]
        if len(relaying) >= CONNECTIONS_MAX:
            local.close()
            log("warning", "a relay has too many connections", relay=order.name)
            continue
        relaying.append(threading.Thread(target=_relay, args=(local, order), daemon=True))
        relaying[-1].start()


def _relay(local: socket.socket, order: ExportOrder) -> None:
    fault = fault_file(Path(order.directory), order.name)
    with local:
        try:
            link = _call_vault(order)
        except OSError as error:
            _note(fault, str(error))
            log("warning", "a relay failed", relay=order.name, reason=str(error))
            return
        with link:
            log("info", "relaying", relay=order.name)
            pump = Pump(local, link, order.linger_limit_s)
            ending = pump.run()
        if pump.was_cut:
            ending = "the connection to the vault was lost"
            _note(fault, ending)
    log("info", "a relay ended", relay=order.name, reason=ending)


def _call_vault(order: ExportOrder) -> ssl.SSLSocket:
    """Connect to the vault, with several attempts: each failure is an I/O error for a guest."""
    place = place_file(Path(order.directory), order.name)
    end_s = time.monotonic() + order.patience_s
    while True:
        vault = VaultAddress(*json.loads(place.read_bytes()))
        try:
            return relay_link.call(
                host_and_port(vault.address), order.tls, vault.peer, bytes.fromhex(vault.token)
            )
        except OSError:
            if time.monotonic() > end_s:
                raise
        time.sleep(RETRY_PERIOD_S)


def _note(fault: Path, reason: str) -> None:
    with contextlib.suppress(OSError):
        fault.write_text(reason, encoding="utf-8")
