"""Defines a replica's Prometheus metrics, counts them and renders their text.

Callers report events (``metrics.placement(...)``) and never use the Prometheus library. Counting
must stay cheap, because the API counts every request: the child of each label set is looked up once
and then held. Names and labels are an interface: dashboards and alerts rely on them.

``cluster_metrics.py`` writes the figures of nodes and VMs. A scrape is written in pieces with a
pause after each, so that scraping a large cluster does not delay the renewal of the leader's lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping
from typing import TypeVar

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    disable_created_metrics,
    generate_latest,
)
from prometheus_client.core import Metric

from controlplane.telemetry.exposition import COUNTER, GAUGE, labelled, written
from controlplane.telemetry.http_durations import HttpDurations
from controlplane.telemetry.windows import Windows
from shared.model import OperationState

PLACEMENT_BUCKETS_S = (0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0)
STALL_BUCKETS_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
ETCD_BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)

# Listings, compactions and the like may take seconds, and no change waits for them.
QUICK_ETCD_CALLS = frozenset({"get", "commit", "renew_lease"})
SLOW_ANSWER_S = 0.25

ReasonT = TypeVar("ReasonT", bound=str)


def unscraped_metrics(windows: Windows) -> Metrics:
    """Return metrics without a scraper, for a replica without network servers."""
    return Metrics(CollectorRegistry(), replica="", version="", windows=windows)


class Metrics:
    """The metrics of one replica, in a registry of its own.

    ``store_answers`` are those of calls that every change waits for, and ``slow_store_answers`` the
    ones among them that take longer than SLOW_ANSWER_S. ``foreign_writes`` counts the keys that
    another program has written while this replica led.
    """

    def __init__(
        self, registry: CollectorRegistry, *, replica: str, version: str, windows: Windows
    ) -> None:
        # "_created" would add a second series to each metric, which Prometheus does not use.
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self._registry = registry
        self.windows = windows
        self._leading = False
        self._is_current = True
        self.store_answers = 0
        self.slow_store_answers = 0
        self.foreign_writes = 0
        self._http = HttpDurations()
        self._etcd_children: dict[str, Callable[[float], None]] = {}
        self._register(registry)
        self._register_store(registry)
        self._register_spans(registry)
        self._build_info.labels(replica, version).set(1)

    def leading(self, leads: bool) -> None:
        """Record whether this replica leads; a change counts as a transition."""
        if leads is not self._leading:
            self._transitions.inc()
        self._leading = leads
        self._is_leader.set(leads and self._is_current)

    def store_followed(self, is_current: bool) -> None:
        """Record whether etcd answers this replica: without it, a leader can change nothing."""
        self._is_current = is_current
        self._is_leader.set(self._leading and is_current)

    def operation_entered(self, kind: str, state: OperationState) -> None:
        """Count an operation that reached ``state``."""
        self._operations.labels(kind, state.value).inc()

    def placement(self, duration_s: float, refusals: Mapping[ReasonT, int]) -> None:
        """Count one placement and, by reason, the nodes that it refused."""
        self._placement.observe(duration_s)
        for reason, nodes in refusals.items():
            self._rejections.labels(str(reason)).inc(nodes)

    def http_request(self, route: str, method: str, status: int, duration_s: float) -> None:
        """Count one answered request; ``route`` is the route's template, never the path."""
        self._http.observe(route, method, status, duration_s)

    def request_paced(self, *, is_refused: bool) -> None:
        """Count a request over its sender's rate limit, as either delayed or refused."""
        (self._refused if is_refused else self._delayed).inc()

    def etcd_request(self, method: str, duration_s: float) -> None:
        """Count one call of etcd, such as ``txn``; failed ones too, with the time they took."""
        observe = self._etcd_children.get(method)
        if observe is None:
            observe = self._etcd_children[method] = self._etcd.labels(method).observe
        observe(duration_s)
        if method in QUICK_ETCD_CALLS:
            self.store_answers += 1
            self.slow_store_answers += duration_s > SLOW_ANSWER_S

    def store_mismatches(self, count: int) -> None:
        """Count keys that had another value in memory than in etcd."""
        self._mismatches.inc(count)
        if self._leading:
            self.foreign_writes += count
            self._foreign_writes.inc(count)

    def store_space(
        self, full: bool, quota_bytes: int, sizes: Mapping[str, tuple[int, int]]
    ) -> None:
        """Record etcd's free space; ``sizes`` has each member's size and bytes in use."""
        self._store_full.set(full)
        self._store_quota.set(quota_bytes)
        self._store_size.clear()
        self._store_in_use.clear()
        for member, (size_bytes, in_use_bytes) in sizes.items():
            self._store_size.labels(member).set(size_bytes)
            self._store_in_use.labels(member).set(in_use_bytes)

    def spans_exported(self, count: int) -> None:
        self._spans_exported.inc(count)

    def spans_dropped(self, reason: str, count: int) -> None:
        self._spans_dropped.labels(reason).inc(count)

    def loop_stalled(self, late_s: float) -> None:
        """Count one measurement of the event loop's delay."""
        self._stalls.observe(late_s)

    async def render(
        self, cluster: Callable[[], Awaitable[Iterable[bytes]]]
    ) -> AsyncGenerator[bytes]:
        """Yield everything in Prometheus' text format, piece by piece, with pauses for other tasks.

        ``cluster`` returns the metrics of nodes and VMs.
        """
        for family in self._registry.collect():
            yield generate_latest(_One(family))
            await asyncio.sleep(0)
        for own in (self._http.text(), self._samples()):
            for piece in own:
                yield piece
                await asyncio.sleep(0)
        for piece in await cluster():
            yield piece
            await asyncio.sleep(0)

    def _samples(self) -> Iterator[bytes]:
        """Yield the metrics of the samples that this replica gets."""
        yield from written(
            "novacron_telemetry_objects",
            "Nodes and VMs whose samples this replica holds.",
            GAUGE,
            [("", len(self.windows))],
        )
        unused = {"ignored": self.windows.ignored, "refused": self.windows.refused}
        yield from written(
            "novacron_telemetry_unused_samples_total",
            "Discarded samples: late, duplicate or malformed (ignored), table full (refused).",
            COUNTER,
            [(labelled(("reason",), (reason,)), count) for reason, count in unused.items()],
        )

    def _register(self, registry: CollectorRegistry) -> None:
        self._build_info = Gauge(
            "novacron_build_info",
            "Always 1; the labels hold the version.",
            ("replica", "version"),
            registry=registry,
        )
        self._is_leader = Gauge(
            "novacron_is_leader",
            "1 if this replica is the leader and can reach etcd.",
            registry=registry,
        )
        self._transitions = Counter(
            "novacron_leader_transitions",
            "Times this replica became or stopped being the leader.",
            registry=registry,
        )
        self._operations = Counter(
            "novacron_operations",
            "Operations that reached a state.",
            ("kind", "state"),
            registry=registry,
        )
        self._placement = Histogram(
            "novacron_placement_duration_seconds",
            "Time to choose a node for a VM.",
            registry=registry,
            buckets=PLACEMENT_BUCKETS_S,
        )
        self._rejections = Counter(
            "novacron_placement_rejections",
            "Nodes that the scheduler rejected for a VM, by reason.",
            ("reason",),
            registry=registry,
        )
        paced = Counter(
            "novacron_http_paced_requests",
            "Requests over the client's rate limit, either delayed or refused.",
            ("outcome",),
            registry=registry,
        )
        self._delayed, self._refused = paced.labels("delayed"), paced.labels("refused")
        self._stalls = Histogram(
            "novacron_event_loop_stall_seconds",
            "Delay of the event loop, measured 20 times a second.",
            registry=registry,
            buckets=STALL_BUCKETS_S,
        )

    def _register_spans(self, registry: CollectorRegistry) -> None:
        self._spans_exported = Counter(
            "novacron_spans_exported", "Spans that the collector accepted.", registry=registry
        )
        self._spans_dropped = Counter(
            "novacron_spans_dropped",
            "Spans that were sampled, but did not reach the collector.",
            ("reason",),
            registry=registry,
        )

    def _register_store(self, registry: CollectorRegistry) -> None:
        self._etcd = Histogram(
            "novacron_etcd_request_duration_seconds",
            "Duration of etcd requests, including failed ones.",
            ("method",),
            registry=registry,
            buckets=ETCD_BUCKETS_S,
        )
        self._mismatches = Counter(
            "novacron_store_mismatches",
            "Keys whose cached value differed from etcd; on a leader, another program wrote them.",
            registry=registry,
        )
        self._foreign_writes = Counter(
            "novacron_foreign_writes",
            "Keys that another program wrote while this replica was the leader.",
            registry=registry,
        )
        self._store_full = Gauge(
            "novacron_store_full", "1 if etcd rejects writes (full or corrupt).", registry=registry
        )
        self._store_quota = Gauge(
            "novacron_store_quota_bytes", "Maximum size of etcd's database.", registry=registry
        )
        self._store_size = Gauge(
            "novacron_store_size_bytes",
            "Size of an etcd member's database file.",
            ("member",),
            registry=registry,
        )
        self._store_in_use = Gauge(
            "novacron_store_in_use_bytes",
            "Part of the database file in use; defragmentation frees the rest.",
            ("member",),
            registry=registry,
        )


class _One:
    """A registry of one metric, for the library's text writer."""

    def __init__(self, family: Metric) -> None:
        self._family = family

    def collect(self) -> Iterable[Metric]:
        return (self._family,)
