"""Values in etcd by which replicas coordinate: the leader, the replicas, the commit marker."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.parts.audit import ChainEnd


class Applied(Struct, frozen=True, kw_only=True):
    """The commit marker: the group that was committed last, and the last assigned ``seq``.

    Each group compares the marker's revision and writes its own, so that a group with an unknown
    outcome can be retried and is never applied twice. ``audit`` is the last audit record; None
    below schema level 4.
    """

    group: str
    seq: int
    audit: ChainEnd | None = None


class LeaderKey(Struct, frozen=True, kw_only=True):
    """The value of the leader key; ``incarnation`` is one process of a replica.

    ``since`` is when the replica became a candidate; None from an older release.
    """

    replica: str
    incarnation: str
    url: str = ""
    since: datetime | None = None


class SpanExport(Struct, frozen=True, kw_only=True):
    """The state of a replica's export of traces; ``fault`` is why it loses spans, if it does."""

    fault: str = ""
    remedy: str = ""


class Replica(Struct, frozen=True, kw_only=True):
    """A replica's registration, under its lease. ``boot_id`` is its machine's; empty before 0.5.

    ``certificate_ends_at`` is of the one that it shows to clients, agents and peers. Others copy
    OVN's south database from its ``ovn_port``. ``has_ovn_copy``: its own one is current.
    ``addresses`` are the IPv4 addresses of its machine. ``span_export`` is None without traces.
    """

    name: str
    incarnation: str
    url: str
    agent_address: str
    version: str
    started_at: datetime
    boot_id: str = ""
    certificate_ends_at: datetime | None = None
    ovn_port: int = 0
    has_ovn_copy: bool = False
    addresses: tuple[str, ...] = ()
    span_export: SpanExport | None = None
