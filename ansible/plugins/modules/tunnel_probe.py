#!/usr/bin/python
"""Tests whether packets of OVN's tunnels arrive, also while OVN holds their port."""

from __future__ import annotations

DOCUMENTATION = r"""
module: tunnel_probe
short_description: Test the paths of OVN's tunnels between nodes
description:
  - Runs in three steps. All nodes listen, then all send, then all collect what has arrived.
  - Sends small packets and some of the full MTU to UDP port 6081, and forbids fragments. They are
    of a version of Geneve that does not exist, so Open vSwitch drops them.
version_added: 0.6.0
author:
  - NovaCron
options:
  step:
    description: C(listen) starts a process that exits at C(collect) or after half an hour.
    type: str
    choices: [listen, send, collect]
    required: true
  name:
    description: This node's name.
    type: str
    required: true
  address:
    description: The DNS name or IP address of the node's tunnel endpoint.
    type: str
    required: true
  listener:
    description: A name that no other listener on this machine has.
    type: str
    default: ""
  datapath:
    description: The data path of Open vSwitch.
    type: str
    choices: [system, netdev]
    default: system
  peers:
    description: The C(end) values that C(listen) returned on the other nodes.
    type: list
    elements: dict
    default: []
  replicas:
    description: The C(name), C(address) and C(port) of databases that C(collect) also tests.
    type: list
    elements: dict
    default: []
attributes:
  check_mode:
    support: none
    description: Changes nothing, but needs the firewall rules of a real run.
"""

EXAMPLES = r"""
- name: Listen for the other nodes
  novacron.cluster.tunnel_probe:
    step: listen
    name: n1
    address: 192.0.2.1
    listener: first
  register: listening
"""

RETURN = r"""
end:
  description: The node's C(name), and the C(address) and C(mtu) of its tunnels.
  returned: always
  type: dict
faults:
  description: One message per failed path.
  returned: for C(collect)
  type: list
"""

import contextlib
import ctypes
import ipaddress
import json
import os
import socket
import struct
import time

from ansible.module_utils.basic import AnsibleModule
from ansible_collections.novacron.cluster.plugins.module_utils.ovn import (
    OvnFault,
    resolve,
    tunnel_end,
)

PORT = 6081
AGENTS_PORT = 8444
# Its first two bits are Geneve's version.
MARK = b"\xc0NCP"
# Follows the mark: the sender's address, and the size of the whole packet.
CONTENT = struct.Struct("!16sI")
SMALL_BYTES = 128
IP_HEADER_BYTES = {4: 20, 6: 40}
UDP_HEADER_BYTES = 8
ROUNDS, ROUND_S = 4, 0.1
LISTEN_LIMIT_S = 1800
CONNECT_LIMIT_S = 4
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
ETHER_TYPES = {4: 0x0800, 6: 0x86DD}
# From Linux's headers. PMTUDISC_PROBE forbids fragments, and ignores what is known of the path.
SO_ATTACH_FILTER, SO_RCVBUFFORCE, PMTUDISC_PROBE = 26, 33, 3
MTU_DISCOVER = {4: (socket.IPPROTO_IP, 10), 6: (socket.IPPROTO_IPV6, 23)}


def main():
    module = AnsibleModule(
        argument_spec={
            "step": {"type": "str", "choices": ["listen", "send", "collect"], "required": True},
            "name": {"type": "str", "required": True},
            "address": {"type": "str", "required": True},
            "listener": {"type": "str", "default": ""},
            "datapath": {"type": "str", "choices": ["system", "netdev"], "default": "system"},
            "peers": {"type": "list", "elements": "dict", "default": []},
            "replicas": {"type": "list", "elements": "dict", "default": []},
        },
    )
    params, found = module.params, {}
    place = f"\0novacron-tunnel-probe-{params['listener']}"
    try:
        address, mtu = tunnel_end(module, params["address"])
        end = {"name": params["name"], "address": str(address), "mtu": mtu}
        if params["step"] == "listen":
            _listen(place, address.version, params["datapath"])
        elif params["step"] == "send":
            _send(address, mtu, params["peers"])
        else:
            heard = _collect(place)
            faults = [_tunnel_fault(end, peer, heard) for peer in params["peers"]]
            faults += [_database_fault(end, replica) for replica in params["replicas"]]
            found["faults"] = [fault for fault in faults if fault]
    except (OvnFault, OSError) as error:
        module.fail_json(msg=f"The tunnels of {params['name']} could not be tested: {error}")
    module.exit_json(changed=False, end=end, **found)


def _listen(place, version, datapath):
    """Leave a process that tells the first caller at ``place`` which probes have arrived."""
    # A raw socket gets a copy of what the firewall has let in, whoever holds the port. In user
    # space, Open vSwitch takes packets from the card, and so must the probe.
    if datapath == "netdev":
        kind = socket.htons(ETHER_TYPES[version])
        probes = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, kind)
    else:
        probes = socket.socket(FAMILIES[version], socket.SOCK_RAW, socket.IPPROTO_UDP)
    has_header = version == 4 or datapath == "netdev"
    offset = UDP_HEADER_BYTES + (IP_HEADER_BYTES[version] if has_header else 0)
    _keep_only_marked(probes, offset)
    with contextlib.suppress(PermissionError):  # in a container
        probes.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 4 << 20)
    server = socket.socket(socket.AF_UNIX)
    server.bind(place)
    server.listen()
    if os.fork():
        return
    try:
        # Ansible waits for the end of the module's output.
        os.setsid()
        for descriptor in range(3):
            os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
        server.settimeout(LISTEN_LIMIT_S)
        caller, _ = server.accept()
        caller.sendall(json.dumps(sorted(_arrived(probes, offset))).encode())
    finally:
        os._exit(0)


def _keep_only_marked(probes, offset):
    """Have the kernel drop all but probes, or the tunnels' own traffic would crowd them out."""
    program = (
        (0x20, 0, 0, offset),  # load the word at the offset
        (0x15, 0, 1, int.from_bytes(MARK, "big")),  # skip the next line unless it is the mark
        (0x06, 0, 0, SMALL_BYTES),  # keep so many bytes
        (0x06, 0, 0, 0),  # drop the packet
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in program))
    described = struct.pack("HP", len(program), ctypes.addressof(code))
    probes.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, described)


def _arrived(probes, offset):
    """Return the sender's packed address, in hexadecimal, and the size of each probe."""
    found = set()
    with contextlib.suppress(BlockingIOError):
        while True:
            payload = probes.recv(SMALL_BYTES, socket.MSG_DONTWAIT)[offset:]
            if payload.startswith(MARK) and len(payload) >= len(MARK) + CONTENT.size:
                sender, size = CONTENT.unpack_from(payload, len(MARK))
                found.add((sender.hex(), size))
    return found


def _packed(address):
    return ipaddress.ip_address(address).packed.ljust(16, b"\0")


def _send(address, mtu, peers):
    headers = IP_HEADER_BYTES[address.version] + UDP_HEADER_BYTES
    with socket.socket(FAMILIES[address.version], socket.SOCK_DGRAM) as sender:
        sender.setsockopt(*MTU_DISCOVER[address.version], PMTUDISC_PROBE)
        sender.bind((str(address), 0))
        sender.settimeout(ROUND_S)
        for _ in range(ROUNDS):
            for peer in peers:
                for size in (SMALL_BYTES, _largest(mtu, peer)):
                    payload = MARK + CONTENT.pack(_packed(address), size)
                    # What cannot be sent does not arrive, and the peer reports that.
                    with contextlib.suppress(OSError):
                        sender.sendto(payload.ljust(size - headers, b"\0"), (peer["address"], PORT))
            time.sleep(ROUND_S)


def _largest(mtu, peer):
    return min(mtu, int(peer["mtu"]), 65535)


def _collect(place):
    with socket.socket(socket.AF_UNIX) as caller:
        caller.settimeout(CONNECT_LIMIT_S)
        caller.connect(place)
        answer = caller.makefile().read()
    return {(sender, size) for sender, size in json.loads(answer)}


def _tunnel_fault(end, peer, heard):
    """Return why the tunnel from a peer to this node does not work, or an empty string."""
    path = f"from {peer['name']} ({peer['address']}) to {end['name']} ({end['address']})"
    sender, largest = _packed(peer["address"]).hex(), _largest(end["mtu"], peer)
    if (":" in peer["address"]) != (":" in end["address"]):
        return f"No tunnel is possible {path}: use one IP version for every agent_ovn_address"
    if (sender, largest) in heard:
        return ""
    if (sender, SMALL_BYTES) in heard:
        return (
            f"Packets of {largest} bytes are lost {path}, but small ones arrive: raise the MTU of "
            "the switches and routers between them, or lower that of the nodes' interfaces"
        )
    return (
        f"UDP port {PORT} is blocked {path}: open it in the firewalls on and between them. If the "
        "address is new, run the playbook site for all nodes"
    )


def _database_fault(end, replica):
    """Return why the node cannot reach a replica's database, or an empty string.

    Only the leader listens, so a refusal proves nothing, and neither does a machine that is down.
    """
    address = str(resolve(replica["address"])[0])
    if _answers(address, int(replica["port"])) or not _answers(address, AGENTS_PORT):
        return ""
    return (
        f"TCP port {replica['port']} is blocked from {end['name']} to the replica "
        f"{replica['name']} ({address}): open it in the firewalls on and between them. If the node "
        "is new, run the playbook site for all nodes"
    )


def _answers(address, port):
    try:
        socket.create_connection((address, port), CONNECT_LIMIT_S).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return True


if __name__ == "__main__":
    main()
