"""Holds the directories, addresses and names that a lab uses; one lab fits into each slot.

A machine has nine slots; `LAB_SLOT` in the environment chooses one, and without it a lab takes the
first. Labs in different slots share no directory, device, subnet or port. The names in a slot are
fixed, so that a second lab there sees the first, and a clean-up finds everything, from any
checkout. Each slot has a twin for a second cluster (`tests/lab/sites`), which exists only in a
network namespace of its own: its ports would be those of other slots.
"""

from __future__ import annotations

import os
from pathlib import Path

SLOT_VARIABLE = "LAB_SLOT"
SLOTS_MAX = 9
TWIN_OFFSET = 10


class LabError(Exception):
    """Something about the lab that its user can act on; the text says how."""


def _slot() -> int:
    chosen = os.environ.get(SLOT_VARIABLE, "1")
    slots = range(1, SLOTS_MAX + 1)
    if chosen not in map(str, (*slots, *(slot + TWIN_OFFSET for slot in slots))):
        raise SystemExit(f"{SLOT_VARIABLE}={chosen}: give a number from 1 to {SLOTS_MAX}")
    return int(chosen)


def state_dir(slot: int) -> Path:
    """Return the directory that exists while a lab is in a slot."""
    return Path("/var/lib/novacron-lab" + ("" if slot == 1 else f"-{slot}"))


def subnet(slot: int) -> str:
    """Return the first three numbers of the addresses of a slot's replicas and nodes."""
    return f"10.88.{slot - 1}"


SLOT = _slot()
# The first slot's names have no number.
_NUMBER = "" if SLOT == 1 else str(SLOT)
DOWN_COMMAND = f"{SLOT_VARIABLE}={SLOT} ./dev lab down" if _NUMBER else "./dev lab down"

STATE_DIR = state_dir(SLOT)
LOG_DIR = STATE_DIR / "logs"
# In the environment of every process that the lab starts. Not NOVACRON_…: that would be taken for
# a setting.
MARK = f"LAB_OF_NOVACRON={STATE_DIR}"
REPOSITORY = Path(__file__).resolve().parents[2]
CACHE_DIR = REPOSITORY / ".cache"
# The logs of the last lab, kept for diagnosis.
KEPT_LOG_DIR = CACHE_DIR / "lab" / f"logs{_NUMBER}"

# The directory behind every node's pool "shared": one file system that all of them see.
SHARED_POOL_DIR = STATE_DIR / "shared-pool"
# If this file exists, nodes mount the file system in it instead.
SHARED_POOL_IMAGE = STATE_DIR / "shared-pool.ext4"

BRIDGE = f"nclab{_NUMBER}0"
SUBNET = subnet(SLOT)
PREFIX_LENGTH = 24
VETH_PREFIX = f"nclab{_NUMBER}-"
CGROUP_PREFIX = f"nclab{_NUMBER}-"

# Guests have a network of their own: each node's bridge for them is joined with one of the machine,
# so that a guest keeps its address wherever it runs, and tests reach it from the machine.
GUEST_BRIDGE = "br-lan"
# The name of that bridge as an uplink, on nodes with OVN.
UPLINK = "wan"
GUEST_LAN = f"nclab{_NUMBER}1"
GUEST_SUBNET = f"10.89.{SLOT - 1}"
MACHINE_ON_GUEST_LAN = f"{GUEST_SUBNET}.1"

# In user space, the tunnels' cable belongs to Open vSwitch: so it is not the node's own.
TUNNEL_LAN = f"nclab{_NUMBER}2"
TUNNEL_SUBNET = f"10.90.{SLOT - 1}"

# Replicas take .1 to .9, the vault .10, nodes .11 and up; the limits keep them apart in the /24.
REPLICAS_MAX = 9
NODES_MAX = 100
MEMBERS = (1, 3, 5)
VAULT_ADDRESS = f"{SUBNET}.10"
ARBITER_ADDRESS = f"{SUBNET}.250"

API_PORT = 8443
AGENTS_PORT = 8444
# Away from etcd's own 2379 and 2380, where a user's own member may listen. Each slot has ten ports.
ETCD_CLIENT_PORT = 12379 + 10 * (SLOT - 1)
ETCD_PEER_PORT = 12479 + 10 * (SLOT - 1)

# Ids that Debian gives to nobody (its policy reserves 60000-64999 for what it hands out itself,
# and this is none of those); they exist inside the lab's namespaces and files only.
AGENT_UID = 64991
REPLICA_UID = 64992
MEMBER_UID = 64993
VAULT_UID = 64994

LIBVIRT_GROUP = "libvirt"
QEMU_USER = "libvirt-qemu"
# Debian's default, which is not the first group of that user.
QEMU_GROUP = "libvirt-qemu"

# What a node sees of the lab, inside its own mount namespace.
NODE_CONFIG_DIR = Path("/var/lib/novacron/config")
NODE_ARTEFACT_DIR = Path("/var/lib/novacron/artefacts")
NODE_STATE_DIR = Path("/var/lib/novacron/agent")
# For QEMU's certificates. /etc/pki/qemu, where QEMU looks by itself, would need a mount point that
# the machine may not have.
NODE_QEMU_PKI_DIR = Path("/etc/libvirt/pki")


def replica_address(index: int) -> str:
    """Return the address of the ``index``-th replica, counted from zero."""
    return f"{SUBNET}.{1 + index}"


def node_address(index: int) -> str:
    """Return the address of the ``index``-th node, counted from zero."""
    return f"{SUBNET}.{11 + index}"


def tunnel_address(address: str) -> str:
    """Return the address of the tunnels of the node that has this address."""
    return f"{TUNNEL_SUBNET}.{address.rpartition('.')[2]}"


def second_address(address: str) -> str:
    """Return a machine's address on the guests' LAN, which is its second network for heartbeats."""
    return f"{GUEST_SUBNET}.{address.rpartition('.')[2]}"


def controller_address(index: int) -> str:
    """Return the address of the management controller of the ``index``-th node."""
    return f"{SUBNET}.{11 + NODES_MAX + index}"


def require_root() -> None:
    """Raise LabError unless the process may build namespaces."""
    if os.geteuid() != 0:
        raise LabError(
            "the lab builds network and mount namespaces, so it needs root: try `sudo ./dev …`, "
            "or `./dev demo --simulated`, which needs none"
        )
