"""Exports Prometheus metrics of the agent and its domains as text.

Domains use the metric names of the common libvirt exporters, so that existing dashboards work;
``novacron_vm_info`` of a replica joins them with VMs. A sample sums up all disks and all interfaces
of a domain, hence the label ``target_device="all"``. Nothing is stored here: the figures are read
at each scrape.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from agent.telemetry.figures import AgentFigures, DomainFigures
from shared.messages.samples import Sample
from shared.model import ObservedPower

# More than any node runs; the text stays below 2 MB.
DOMAINS_MAX = 1000

# libvirt's numbers of domain states; 0 is its "no state".
STATE_NUMBERS = {
    ObservedPower.RUNNING: 1,
    ObservedPower.PAUSED: 3,
    ObservedPower.STOPPED: 5,
    ObservedPower.SHUT_OFF: 5,
    ObservedPower.CRASHED: 6,
}


class AgentExporter:
    """Writes the text from two callables that return without waiting."""

    def __init__(
        self,
        agent: Callable[[], AgentFigures],
        domains: Callable[[], Iterable[DomainFigures]],
    ) -> None:
        self._agent = agent
        self._domains = domains

    def render(self) -> bytes:
        """Return all metrics in Prometheus' text format (``figures.CONTENT_TYPE``)."""
        return generate_latest(self)

    def collect(self) -> Iterator[Metric]:
        """Yield every metric; the Prometheus library calls this on a registry."""
        yield from _agent_metrics(self._agent())
        yield from _domain_metrics(list(islice(self._domains(), DOMAINS_MAX)))


def _agent_metrics(agent: AgentFigures) -> Iterator[Metric]:
    build = GaugeMetricFamily(
        "novacron_agent_build_info", "Always 1; names the version.", labels=("version",)
    )
    build.add_metric((agent.version,), 1)
    yield build
    for name, about, gauge in (
        (
            "session_connected",
            "1 if the leader has accepted the agent's session.",
            float(agent.session_connected),
        ),
        (
            "outbox_batches",
            "Sample batches waiting to be sent to a replica.",
            agent.buffered_batches,
        ),
        (
            "last_report_timestamp_seconds",
            "Time of the last sample that a replica accepted; 0 for none.",
            agent.last_report_at,
        ),
    ):
        yield GaugeMetricFamily(f"novacron_agent_{name}", about, value=gauge)
    for name, about, count in (
        (
            "outbox_dropped_samples",
            "Samples dropped because the buffer was full.",
            agent.dropped_samples,
        ),
        ("samples_taken", "Samples taken of the node and its domains.", agent.samples_taken),
        ("sample_failures", "Sample sources that failed or timed out.", agent.sample_failures),
        ("missed_rounds", "Sampling rounds skipped after a slow one.", agent.missed_rounds),
    ):
        yield CounterMetricFamily(f"novacron_agent_{name}", about, value=count)


def _domain_metrics(domains: list[DomainFigures]) -> Iterator[Metric]:
    for name, about, fact in DOMAIN_FACTS:
        gauge = GaugeMetricFamily(f"libvirt_domain_{name}", about, labels=("domain",))
        for domain in domains:
            gauge.add_metric((domain.domain,), fact(domain))
        yield gauge
    sampled = [(domain.domain, domain.sample) for domain in domains if domain.sample is not None]
    for name, about, gauge_figure in DOMAIN_GAUGES:
        gauge = GaugeMetricFamily(f"libvirt_domain_{name}", about, labels=("domain",))
        for label, sample in sampled:
            gauge.add_metric((label,), gauge_figure(sample))
        yield gauge
    time = CounterMetricFamily(
        "libvirt_domain_info_cpu_time_seconds", "CPU time that the domain used.", labels=("domain",)
    )
    for label, sample in sampled:
        time.add_metric((label,), sample.cpu_s_total)
    yield time
    for name, about, total in DEVICE_COUNTERS:
        counter = CounterMetricFamily(
            f"libvirt_domain_{name}", about, labels=("domain", "target_device")
        )
        for label, sample in sampled:
            counter.add_metric((label, "all"), total(sample))
        yield counter


DOMAIN_FACTS: tuple[tuple[str, str, Callable[[DomainFigures], float]], ...] = (
    (
        "info_state",
        "libvirt domain state: 1 running, 3 paused, 5 shut off.",
        lambda d: STATE_NUMBERS.get(d.power, 0),
    ),
    ("info_virtual_cpus", "vCPUs of the domain.", lambda d: d.vcpus),
    ("info_maximum_memory_bytes", "Maximum memory of the guest.", lambda d: d.memory_max_bytes),
)

DOMAIN_GAUGES: tuple[tuple[str, str, Callable[[Sample], float]], ...] = (
    (
        "info_memory_usage_bytes",
        "Memory of the domain's QEMU process (RSS).",
        lambda s: s.memory_bytes,
    ),
    (
        "memory_stats_usable_bytes",
        "Memory still available in the guest.",
        lambda s: s.memory_available_bytes,
    ),
)

DEVICE_COUNTERS: tuple[tuple[str, str, Callable[[Sample], float]], ...] = (
    ("block_stats_read_bytes", "Data read from disks.", lambda s: s.disk_read_bytes_total),
    ("block_stats_write_bytes", "Data written to disks.", lambda s: s.disk_write_bytes_total),
    ("block_stats_read_requests", "Read requests to disks.", lambda s: s.disk_read_requests_total),
    (
        "block_stats_write_requests",
        "Write requests to disks.",
        lambda s: s.disk_write_requests_total,
    ),
    (
        "interface_stats_receive_bytes",
        "Data received from networks.",
        lambda s: s.network_receive_bytes_total,
    ),
    (
        "interface_stats_transmit_bytes",
        "Data sent to networks.",
        lambda s: s.network_transmit_bytes_total,
    ),
)
