"""Runs the destination's end of one relay as a process, from an accepted connection to libvirt.

For the token of a direct offer, the process is the sender of that offer's files instead.

The peer must present a token that is admitted for the node in its certificate, and be the first to
do so: the token is used up before libvirt is touched. The certificate must be of this cluster, or
of the CA that was admitted with the token. Other peers are refused with a log line. Standard
library only, since its start is part of a migration's time.
"""

from __future__ import annotations

import hashlib
import socket
import ssl
import sys
import time
from pathlib import Path

from agent.relay.files import claim, own_key, used_file
from agent.relay.orders import Admitted, ServeOrder, serve_order
from agent.relay.process import CONNECTION_FD, begin, log, set_up_log
from shared.relay import link as relay_link
from shared.relay.credentials import server_name
from shared.relay.pump import Pump
from shared.runtime.timeouts import TIMEOUT_FACTOR

# This exit status tells the agent that no token was used.
REFUSED = 3
# libvirtd's socket is on this node; if it does not accept in this time, libvirtd hangs.
LIBVIRT_LIMIT_S = 5.0 * TIMEOUT_FACTOR


class _Trust:
    """Chooses the CA for one connection: this cluster's, unless that sets ``other_ca``."""

    def __init__(self, order: ServeOrder) -> None:
        self._order = order
        self.other_ca = ""
        self.context = relay_link.server_context(order.tls)
        self.context.sni_callback = self._choose

    def _choose(
        self, link: ssl.SSLSocket | ssl.SSLObject, name: str | None, _: object
    ) -> int | None:
        for admitted in self._order.admitted:
            if admitted.ca and name == server_name(admitted.digest):
                try:
                    link.context = relay_link.server_context(self._order.tls, admitted.ca)
                except OSError:
                    log("warning", "the CA of another cluster is not valid", peer=admitted.source)
                    return ssl.ALERT_DESCRIPTION_UNKNOWN_CA
                self.other_ca = admitted.ca
        return None


def main() -> None:
    order = serve_order(begin(handed_over=1))
    set_up_log({}, in_journal=order.in_journal)
    connection = socket.socket(fileno=CONNECTION_FD)
    address = connection.getpeername()[0]
    deadline_s = time.monotonic() + order.greeting_limit_s
    try:
        trust = _Trust(order)
        with relay_link.accept(trust.context, connection, deadline_s) as link:
            admitted = _use_token(link, trust.other_ca, order, deadline_s)
            set_up_log(admitted.log_fields, in_journal=order.in_journal)
            (_relay if admitted.files is None else _send_files)(link, admitted, order)
    except PermissionError as error:
        log("warning", "a relay was refused", address=address, reason=str(error))
        sys.exit(REFUSED)
    except OSError as error:
        log("warning", "a relay failed", address=address, reason=str(error))
        sys.exit(REFUSED)


def _use_token(
    link: ssl.SSLSocket, other_ca: str, order: ServeOrder, deadline_s: float
) -> Admitted:
    """Use up the token that the peer presents. Raises PermissionError."""
    peer = relay_link.identity(link)
    digest = hashlib.sha256(relay_link.read_token(link, deadline_s)).hexdigest()
    admitted = next((each for each in order.admitted if each.digest == digest), None)
    if admitted is None:
        raise PermissionError(f"{peer} has no admitted token")
    if admitted.source != peer:
        raise PermissionError(f"{peer} has the token of {admitted.source}")
    if admitted.ca != other_ca:
        raise PermissionError(f"the certificate of {peer} is from another CA than the admitted")
    if not claim(used_file(Path(order.directory), admitted.name), own_key()):
        raise PermissionError(f"the token of {admitted.name} was already used or revoked")
    return admitted


def _send_files(link: ssl.SSLSocket, admitted: Admitted, order: ServeOrder) -> None:
    from agent.copying.send import Sender

    link.sendall(relay_link.ACCEPTED)
    log("info", "sending files", relay=admitted.name, peer=admitted.source)
    offered = {(pool, name): path for pool, name, path in admitted.files or ()}
    ending = Sender(link, offered, order.files_socket).run()
    log("info", "a sender ended", relay=admitted.name, peer=admitted.source, reason=ending)


def _relay(link: ssl.SSLSocket, admitted: Admitted, order: ServeOrder) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as local:
        local.settimeout(LIBVIRT_LIMIT_S)
        local.connect(order.libvirt_socket)
        link.settimeout(LIBVIRT_LIMIT_S)
        link.sendall(relay_link.ACCEPTED)
        log("info", "relaying", relay=admitted.name, peer=admitted.source)
        ending = Pump(local, link, order.linger_limit_s).run()
    log("info", "a relay ended", relay=admitted.name, peer=admitted.source, reason=ending)
