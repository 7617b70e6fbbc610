"""Runs the source's end of one relay as a process, from a unix socket for libvirtd to the peer.

It sends the agent ``ready`` once its socket listens, and then runs on its own. It accepts one
connection, from libvirtd's user, and ends with it, or when none came in time. Then only its log
lines remain. For a backup it connects to QEMU's socket instead, and is ``ready`` once both sides
are open. Standard library only, since its start is part of a migration's time.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import struct
import time
from collections.abc import Iterator
from pathlib import Path

from agent.relay.files import claim, dial_file, own_key, socket_file
from agent.relay.gate import gate_file, pass_gate
from agent.relay.orders import DialOrder, dial_order
from agent.relay.process import READY, answer, begin, log, set_up_log
from shared.relay import link as relay_link
from shared.relay.pump import Pump
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.addresses import host_and_port

# Only the socket's owner, and root, may connect.
_OWN_SOCKET = 0o177
# QEMU is on this node; if it does not accept in this time, it hangs.
LOCAL_LIMIT_S = 5.0 * TIMEOUT_FACTOR
# struct ucred: pid, uid, gid.
_CREDENTIALS = struct.Struct("3i")


def main() -> None:
    order = dial_order(begin(handed_over=0))
    set_up_log(order.log_fields, in_journal=order.in_journal)
    directory = Path(order.directory)
    mark = dial_file(directory, order.name)
    if not claim(mark, own_key()):
        answer("a relay of that name is already open")
        return
    try:
        if order.local:
            _connect(order)
        else:
            _relay(order, socket_file(directory, order.name))
    except OSError as error:
        log("warning", "a relay failed", relay=order.name, peer=order.peer, reason=str(error))
        mark.unlink(missing_ok=True)  # before the answer, after which the agent ends this process
        answer(str(error))
    else:
        mark.unlink(missing_ok=True)


def _relay(order: DialOrder, path: Path) -> None:
    with listening(path, _OWN_SOCKET) as listener, listening(gate_file(path), _OWN_SOCKET) as gate:
        answer(READY)
        local = _take(listener, order)
        pass_gate(gate)
    with local, _call(order) as link:
        _pump(order, local, link)


def _connect(order: DialOrder) -> None:
    """Relay between a local socket, which accepts a connection already, and the peer."""
    # The peer first: it then speaks at once, and QEMU does not wait long for whoever connects.
    with _call(order) as link, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as local:
        local.settimeout(LOCAL_LIMIT_S)
        try:
            local.connect(order.local)
        except OSError as error:
            raise OSError(f"{order.local}: {error.strerror or error}") from error
        answer(READY)
        _pump(order, local, link)


def _call(order: DialOrder) -> ssl.SSLSocket:
    address = host_and_port(order.address)
    return relay_link.call(address, order.tls, order.peer, bytes.fromhex(order.token))


def _pump(order: DialOrder, local: socket.socket, link: ssl.SSLSocket) -> None:
    log("info", "relaying", relay=order.name, peer=order.peer)
    ending = Pump(local, link, order.linger_limit_s).run()
    log("info", "a relay ended", relay=order.name, peer=order.peer, reason=ending)


@contextlib.contextmanager
def listening(path: Path, umask: int) -> Iterator[socket.socket]:
    """Listen on a new unix socket, which is deleted after the block."""
    path.unlink(missing_ok=True)  # left by a relay of that name that was killed
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        # The socket has this mode from the start, so that no other user can connect in between.
        before = os.umask(umask)
        try:
            listener.bind(str(path))
        finally:
            os.umask(before)
        try:
            listener.listen(1)
            yield listener
        finally:
            path.unlink(missing_ok=True)


def _take(listener: socket.socket, order: DialOrder) -> socket.socket:
    """Return the one connection; refuse those of other users. Raises TimeoutError."""
    deadline_s = time.monotonic() + order.idle_limit_s
    while (left_s := deadline_s - time.monotonic()) > 0:
        listener.settimeout(left_s)
        try:
            connection, _ = listener.accept()
        except TimeoutError:
            break
        uid = _peer_uid(connection)
        if uid == order.client_uid:
            return connection
        connection.close()
        log("warning", "a relay refused a connection from another user", relay=order.name, uid=uid)
    raise TimeoutError(f"no connection in {order.idle_limit_s:g} s")


def _peer_uid(connection: socket.socket) -> int:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    uid: int = _CREDENTIALS.unpack(credentials)[1]
    return uid
