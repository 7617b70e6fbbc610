"""Defines the dependencies, other than records, of the saga that fences unreachable nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct

from controlplane.power.port import PowerSwitch
from controlplane.store.port import Store
from shared.records.coordination import Replica


class Fencing(Struct, frozen=True, kw_only=True):
    """``term`` is the leader's present term, ``boot_id`` that of its machine ("" if unknown).

    A node is recorded as unreachable ``silence_limit_s`` after its last heartbeat. ``replicas``
    returns the registered replicas, ``agents`` the versions of the connected agents by node id,
    ``count_unreachable`` how many nodes are unreachable at once, and how many there are.
    """

    power: PowerSwitch
    store: Store
    term: str
    boot_id: str
    silence_limit_s: float
    replicas: Callable[[], Iterable[Replica]]
    agents: Callable[[], Mapping[str, str]]
    count_unreachable: Callable[[], tuple[int, int]]
