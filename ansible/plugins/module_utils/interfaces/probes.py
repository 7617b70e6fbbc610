"""Finds out what else a plan depends on, and whether a changed network works."""

from __future__ import annotations

import ipaddress
import json
import socket
import ssl
import time
import tomllib
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from .change import run

_AGENT_SETTINGS = Path("/etc/novacron/agent.toml")
_ETCD_CERTIFICATE = Path("/etc/novacron/etcd/etcd.crt")
_DOMAINS = Path("/run/libvirt/qemu")
_CONNECT_LIMIT_S = 5.0
# The kernel asks for a neighbour three times, a second apart.
_NEIGHBOUR_LIMIT_S = 3.5
_DISCARD_PORT = 9


def agent_settings() -> dict[str, Any] | None:
    """Return the agent's settings, if the node has joined a cluster."""
    if not _AGENT_SETTINGS.exists():
        return None
    settings = tomllib.loads(_AGENT_SETTINGS.read_text())
    return settings if Path(settings["tls"]["certificate"]).exists() else None


def has_etcd_member() -> bool:
    return _ETCD_CERTIFICATE.exists()


def running_guests() -> list[str]:
    return [path.stem for path in _DOMAINS.glob("*.xml")]


def managers() -> Iterator[str]:
    """Yield the other programs that configure the network."""
    states = Path("/run/systemd/netif/links").glob("*")
    if any("\nNETWORK_FILE=" in path.read_text() for path in states):
        yield "systemd-networkd"
    if any(Path("/etc/netplan").glob("*.yaml")):
        yield "netplan"
    state = run("systemctl", "show", "--property=ActiveState", "--value", "NetworkManager.service")
    if state.strip() == "active":
        yield "NetworkManager"


def resolve(host: str) -> list[str]:
    """Return the IP addresses of a name or an address. Raises OSError."""
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return sorted({str(ipaddress.ip_address(entry[4][0])) for entry in found})


def gateway_answers(gateway: str, interface: str) -> bool:
    """Return whether a gateway answers ARP or neighbour discovery now. It may drop pings."""
    run("ip", "neighbour", "flush", "to", gateway, "dev", interface)
    family = socket.AF_INET6 if ":" in gateway else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sender, suppress(OSError):
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
        sender.sendto(b"", (gateway, _DISCARD_PORT))
    until_s = time.monotonic() + _NEIGHBOUR_LIMIT_S
    while time.monotonic() < until_s:
        time.sleep(0.2)
        entries = run("ip", "-json", "neighbour", "show", "to", gateway, "dev", interface)
        if any("lladdr" in entry for entry in json.loads(entries)):
            return True
    return False


def control_plane_fault(settings: dict[str, Any], own: Collection[str]) -> str:
    """Return why no replica accepts a new connection with the agent's certificate, or nothing.

    A replica on the node's ``own`` addresses counts only if there is no other.
    """
    context = ssl.create_default_context(cafile=settings["tls"]["ca"])
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = False
    context.load_cert_chain(settings["tls"]["certificate"], settings["tls"]["key"])
    context.set_alpn_protocols(["h2"])
    targets = [target.rpartition(":") for target in settings["controlplane"]]
    replicas = [(host.strip("[]"), int(port)) for host, _, port in targets]
    errors = []
    for host, port in [it for it in replicas if not _is_own(it[0], own)] or replicas:
        try:
            with socket.create_connection((host, port), _CONNECT_LIMIT_S) as connection:
                context.wrap_socket(connection).close()
        except OSError as error:
            errors.append(f"{host}: {error}")
        else:
            return ""
    return f"it does not reach the control plane ({'; '.join(errors)})"


def _is_own(host: str, own: Collection[str]) -> bool:
    with suppress(OSError):
        return any(ip in own or ipaddress.ip_address(ip).is_loopback for ip in resolve(host))
    return False
