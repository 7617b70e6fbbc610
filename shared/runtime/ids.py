"""Makes ids: ``<kind>-<cell><unique>``, lowercase base32hex, sortable by creation time.

The cell id (6 characters, drawn when the cluster is made) names the cluster that made the id. The
unique part (20 characters, 100 bits) is 48 bits of Unix milliseconds and 52 random bits, so that
ids sort by age and replicas need no coordination. Names must never look like ids.
"""

from __future__ import annotations

import random
import re
import uuid
from datetime import UTC, datetime

from shared.runtime.clock import Clock

ALPHABET = "0123456789abcdefghijklmnopqrstuv"
CELL_LENGTH = 6
UNIQUE_LENGTH = 20
RANDOM_BITS = 52

_PAIRS = [first + second for first in ALPHABET for second in ALPHABET]
_ID = re.compile(rf"^[a-z]+(?:-[a-z]+)*-[0-9a-v]{{{CELL_LENGTH + UNIQUE_LENGTH}}}\Z")
_DOMAIN_NAMESPACE = uuid.UUID("6f1e0c7e-5d0b-5b8e-9d0a-6e6f76616372")


def base32hex(value: int, length: int) -> str:
    """Return ``value`` as ``length`` base32hex digits, most significant first."""
    assert 0 <= value < 32**length, "the value fits the digits"
    pairs = [_PAIRS[value >> shift & 1023] for shift in range((length - 1) // 2 * 10, -1, -10)]
    return "".join(pairs)[-length:]


def looks_like_id(text: str) -> bool:
    return _ID.match(text) is not None


def created_at_of(object_id: str) -> datetime:
    """Return the creation time in an id, by the clock of the replica that made it."""
    return datetime.fromtimestamp((int(object_id[-UNIQUE_LENGTH:], 32) >> RANDOM_BITS) / 1000, UTC)


def cell_of_id(object_id: str) -> str:
    """Return the cell id of the cluster that made an id."""
    return object_id[-CELL_LENGTH - UNIQUE_LENGTH : -UNIQUE_LENGTH]


def new_cell(rng: random.Random) -> str:
    return base32hex(rng.getrandbits(5 * CELL_LENGTH), CELL_LENGTH)


def domain_uuid(vm_id: str) -> str:
    """Return the libvirt UUID of a VM that NovaCron made: a hash (UUIDv5) of its id."""
    return str(uuid.uuid5(_DOMAIN_NAMESPACE, vm_id))


def generation_uuid(previous: str, now: datetime) -> str:
    """Return the next VM generation ID. With the time in it, a restored cluster repeats none."""
    return str(uuid.uuid5(_DOMAIN_NAMESPACE, f"{previous}/{now.isoformat()}"))


def mac_address(vm_id: str, nic_index: int) -> str:
    """Return a stable, locally administered MAC for one NIC of a VM: 40 bits of a hash.

    QEMU's own prefix leaves 24 bits, which clash within a few thousand NICs.
    """
    digest = uuid.uuid5(_DOMAIN_NAMESPACE, f"{vm_id}/{nic_index}").bytes
    return "52:" + digest[:5].hex(":")


def ovn_port_uuid(vm_id: str, network_id: str, mac: str) -> str:
    """Return the UUID by which libvirt and OVN know a NIC in an overlay network."""
    return str(uuid.uuid5(_DOMAIN_NAMESPACE, f"{vm_id}/{network_id}/{mac}"))


class IdSource:
    """Makes ids for one cell, with the given clock and randomness."""

    def __init__(self, cell: str, clock: Clock, rng: random.Random) -> None:
        assert len(cell) == CELL_LENGTH, "a cell is 6 characters"
        self._cell = cell
        self._clock = clock
        self._rng = rng

    def new(self, kind: str) -> str:
        milliseconds = int(self._clock.now().timestamp() * 1000) & (2**48 - 1)
        unique = (milliseconds << RANDOM_BITS) | self._rng.getrandbits(RANDOM_BITS)
        return f"{kind}-{self._cell}{base32hex(unique, UNIQUE_LENGTH)}"
