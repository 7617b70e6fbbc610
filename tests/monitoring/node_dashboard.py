"""Defines the dashboard of one node."""

from __future__ import annotations

from grafana_foundation_sdk.builders.dashboard import Dashboard

from tests.monitoring.panels import (
    MUST_BE_1,
    NO,
    SHOULD_BE_0,
    YES,
    Panel,
    choice,
    dashboard,
    graph,
    number,
    rising,
)
from tests.monitoring.queries import highest, of_nodes, rate, selected

NODE = 'node="$node"'


def build() -> Dashboard:
    """Return the dashboard."""
    rows = {"Status": _now(), "Usage": _use(), "Agent": _agent()}
    choices = [choice("node", "Node", "label_values(novacron_node_ready, node)")]
    return dashboard("node", "node", rows, choices)


def _figure(name: str) -> str:
    return of_nodes(f"novacron_node_{name}", NODE)


def _now() -> tuple[Panel, ...]:
    vms = selected("novacron_vm_info", NODE)
    return (
        number("Ready", _figure("ready"), colors=MUST_BE_1, words={0: NO, 1: YES}),
        number("Accepts new VMs", f"1 - {_figure('cordoned')}", words={0: NO, 1: YES}),
        number("VMs", f"count(max by (vm_id) ({vms}))", none="0"),
        number(
            "VMs without KVM",
            _figure("emulated_vms"),
            colors=SHOULD_BE_0,
            about="VMs that are emulated, and much slower, although the node has KVM.",
        ),
        number(
            "Can be fenced",
            _figure("can_be_fenced"),
            words={0: NO, 1: YES},
            about="Fencing lets HA restart this node's VMs elsewhere if it fails.",
        ),
        number(
            "Clock offset",
            _figure("clock_difference_seconds"),
            unit="s",
            colors=rising(5, 30),
        ),
    )


def _use() -> tuple[Panel, ...]:
    seconds = f"sum by (domain) ({rate('libvirt_domain_info_cpu_time_seconds_total', NODE)})"
    names = f"max by (domain, vm, tenant) ({selected('novacron_vm_info', NODE)})"
    return (
        graph(
            "CPUs",
            {
                "available to VMs": _figure("capacity_cpus"),
                "allocated vCPUs": _figure("allocated_vcpus"),
                "busy": f"{_figure('usage_cpu_percent')} / 100",
            },
        ),
        graph(
            "Memory",
            {
                "available to VMs": _figure("capacity_memory_bytes"),
                "allocated to VMs": _figure("allocated_memory_bytes"),
                "used": _figure("usage_memory_bytes"),
                "free": _figure("usage_memory_available_bytes"),
            },
            unit="bytes",
        ),
        graph(
            "Top 10 VMs by CPUs in use",
            {
                "{{vm}} of {{tenant}}": highest(
                    f"{seconds} * on (domain) group_left (vm, tenant) {names}"
                )
            },
        ),
        graph(
            "Pressure stalls (PSI)",
            {
                "CPU": _figure("usage_cpu_pressure_percent"),
                "memory": _figure("usage_memory_pressure_percent"),
                "I/O": _figure("usage_io_pressure_percent"),
            },
            unit="percent",
            about="Share of time in which a process on the node waited for the resource.",
        ),
        graph(
            "Disk throughput",
            {
                "read": _figure("usage_disk_read_bytes_per_second"),
                "written": _figure("usage_disk_write_bytes_per_second"),
            },
            unit="Bps",
            columns=8,
        ),
        graph(
            "Network traffic",
            {
                "received": _figure("usage_network_receive_bytes_per_second"),
                "sent": _figure("usage_network_transmit_bytes_per_second"),
            },
            unit="Bps",
            columns=8,
        ),
        graph(
            "Free space in local pools",
            {"{{pool}}": f"max by (pool) ({selected('novacron_pool_free_bytes', NODE)})"},
            unit="bytes",
            columns=8,
        ),
    )


def _agent() -> tuple[Panel, ...]:
    return (
        number(
            "Connected",
            f"max({selected('novacron_agent_session_connected', NODE)})",
            colors=MUST_BE_1,
            words={0: NO, 1: YES},
            about="Reported by the agent, so Prometheus must be able to scrape it.",
        ),
        number(
            "Last sample",
            f"time() - {_figure('last_report_timestamp_seconds')}",
            unit="s",
            colors=rising(60, 300),
        ),
        graph(
            "Samples",
            {
                kind: f"sum({rate(f'novacron_agent_{counter}_total', NODE)})"
                for kind, counter in (
                    ("taken", "samples_taken"),
                    ("failed", "sample_failures"),
                    ("dropped", "outbox_dropped_samples"),
                )
            },
            unit="cps",
            columns=16,
        ),
    )
