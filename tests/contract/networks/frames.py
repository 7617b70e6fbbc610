"""Ethernet frames that a guest may or may not send, and a wire to send them on.

Run as a program it sends frames on one device and says which have come to another: see ``arrived``.
"""

from __future__ import annotations

import ipaddress
import json
import select
import socket
import struct
import subprocess
import sys
from collections.abc import Mapping, Sequence

MAC = "52:54:00:00:00:01"
OTHER_MAC = "52:54:00:00:00:02"
_ALL = "ff:ff:ff:ff:ff:ff"
_ARP, _IPV4, _IPV6, _VLAN, _SERVICE_VLAN = 0x0806, 0x0800, 0x86DD, 0x8100, 0x88A8
_UDP, _ICMPV6 = 17, 58
_READ_BYTES = 2048
# Of the last frame, before which all have come that come at all; for local experiments (IEEE 802).
_LAST = 0x88B5
_WAIT_S = 10.0


def arp(address: str, *, source: str = MAC, said: str = MAC) -> bytes:
    """Return the answer that ``address`` is at ``said``."""
    sender = _mac(said) + ipaddress.IPv4Address(address).packed
    return _frame(source, _ARP, struct.pack("!HHBBH", 1, _IPV4, 6, 4, 2) + sender + bytes(10))


def udp4(address: str, from_port: int, to_port: int) -> bytes:
    body = _udp(from_port, to_port)
    addresses = ipaddress.IPv4Address(address).packed + b"\xff" * 4
    words = (0x4500, 20 + len(body), 0, 0, 64 << 8 | _UDP)
    # Bridges drop what has a wrong checksum (RFC 1071).
    total = sum(words) + sum(struct.unpack("!4H", addresses))
    checksum = ~(total % 0xFFFF) & 0xFFFF
    return _frame(MAC, _IPV4, struct.pack("!6H", *words, checksum) + addresses + body)


def udp6(address: str, from_port: int, to_port: int) -> bytes:
    return _ipv6(address, _UDP, _udp(from_port, to_port))


def icmp6(address: str, kind: int) -> bytes:
    return _ipv6(address, _ICMPV6, struct.pack("!BBH", kind, 0, 0) + bytes(20))


def tagged(frame: bytes, *, service: bool = False) -> bytes:
    """Return a frame under a VLAN tag of 0, which receivers take off."""
    tag = struct.pack("!HH", _SERVICE_VLAN if service else _VLAN, 0)
    return frame[:12] + tag + frame[12:]


def arrived(
    inside: Sequence[str], sender: str, receiver: str, frames: Mapping[str, bytes]
) -> set[str]:
    """Return the names of the frames that come from one device to another, tagged or not.

    ``inside`` is the beginning of a command that runs in the devices' namespace.
    """
    order = json.dumps({name: frame.hex() for name, frame in frames.items()})
    command = [*inside, sys.executable, __file__, sender, receiver]
    done = subprocess.run(command, input=order, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return set(json.loads(done.stdout))


def _ipv6(address: str, protocol: int, body: bytes) -> bytes:
    head = struct.pack("!IHBB", 6 << 28, len(body), protocol, 255)
    addresses = ipaddress.IPv6Address(address).packed + ipaddress.IPv6Address("ff02::1").packed
    return _frame(MAC, _IPV6, head + addresses + body)


def _udp(from_port: int, to_port: int) -> bytes:
    return struct.pack("!HHHH", from_port, to_port, 8 + 20, 0) + bytes(20)


def _frame(source: str, kind: int, body: bytes) -> bytes:
    return _mac(_ALL) + _mac(source) + struct.pack("!H", kind) + body


def _without_tag(frame: bytes) -> bytes:
    """Return what a receiver's kernel makes of a frame."""
    kind = int.from_bytes(frame[12:14])
    return frame[:12] + frame[16:] if kind in (_VLAN, _SERVICE_VLAN) else frame


def _mac(address: str) -> bytes:
    return bytes.fromhex(address.replace(":", ""))


def _main(sender: str, receiver: str) -> None:
    frames = {name: bytes.fromhex(frame) for name, frame in json.load(sys.stdin).items()}
    names = {_without_tag(frame): name for name, frame in frames.items()}
    last = _frame(MAC, _LAST, bytes(40))
    everything = socket.htons(0x0003)
    with (
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, everything) as wire,
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, everything) as end,
    ):
        wire.bind((sender, 0))
        end.bind((receiver, 0))
        for frame in (*frames.values(), last):
            wire.send(frame)
        seen = set()
        while last not in seen:
            if not select.select([end], [], [], _WAIT_S)[0]:
                sys.exit("not even the last frame has come")
            seen.add(end.recv(_READ_BYTES))
    json.dump([names[frame] for frame in seen & names.keys()], sys.stdout)


if __name__ == "__main__":
    _main(*sys.argv[1:])
