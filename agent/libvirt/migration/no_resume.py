"""Keeps libvirt from resuming a guest on the source after the switchover. Blocks.

If the destination's answer is lost, libvirt resumes the source's guest, but only if that was
running when the migration was asked for. So the guest is paused for that moment. libvirt notes the
state before it calls the relay, and reads it again afterwards, to decide whether the destination
resumes the guest. The relay's gate holds it between the two, while QEMU is told to run the guest.

From then on no process of NovaCron is needed. QEMU itself resumes a guest whose migration fails
before its last state is sent (docs/decisions/0009-where-a-moving-guest-is.md).
"""

from __future__ import annotations

import contextlib
import logging
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import libvirt

from agent.libvirt.disks.disk_copies import ask_qemu
from agent.relay.gate import LIMIT_S, SIGNAL, gate_file
from shared.errors import HypervisorError

log = logging.getLogger(__name__)


@contextlib.contextmanager
def without_resume(domain: libvirt.virDomain, uri: str) -> Iterator[None]:
    """Enclose the call that migrates a domain through the relay at ``uri``."""
    if domain.state()[0] != libvirt.VIR_DOMAIN_RUNNING:
        yield
        return
    with socket.socket(socket.AF_UNIX) as gate:
        gate.settimeout(LIMIT_S)
        try:
            gate.connect(str(gate_file(Path(parse_qs(urlsplit(uri).query)["socket"][0]))))
        except OSError as error:
            raise HypervisorError(f"the migration's relay has ended: {error}") from error
        domain.suspend()
        # No daemon: an agent that is stopping must not leave the guest paused.
        thread = threading.Thread(target=_run_guest, args=(domain, gate), daemon=False)
        thread.start()
        try:
            yield
        finally:
            _close(gate)  # libvirt may have refused without calling the relay
            thread.join()


def _run_guest(domain: libvirt.virDomain, gate: socket.socket) -> None:
    """Run the guest again in any case, and open the gate if libvirtd was waiting there by then."""
    is_waiting = False
    with contextlib.suppress(OSError):
        is_waiting = gate.recv(len(SIGNAL)) == SIGNAL
    try:
        ask_qemu(domain, "cont")  # libvirt's own call would wait for the end of the migration
        if is_waiting:
            gate.sendall(SIGNAL)
    except (libvirt.libvirtError, HypervisorError, OSError) as error:
        log.warning("%s: its migration cannot begin: %s", domain.name(), error)
    finally:
        _close(gate)


def _close(gate: socket.socket) -> None:
    with contextlib.suppress(OSError):
        gate.shutdown(socket.SHUT_RDWR)
