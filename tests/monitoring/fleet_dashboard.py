"""Defines the dashboard of all nodes and VMs together."""

from __future__ import annotations

from grafana_foundation_sdk.builders.dashboard import Dashboard

from tests.monitoring.panels import (
    MUST_BE_0,
    SHOULD_BE_0,
    Panel,
    dashboard,
    graph,
    number,
    rising,
)
from tests.monitoring.queries import FIRING, highest, of_nodes, percent, total

CAPACITY, GIVEN = "novacron_node_capacity_memory_bytes", "novacron_node_allocated_memory_bytes"


def build() -> Dashboard:
    """Return the dashboard."""
    rows = {"Status": _now(), "Usage and capacity": _use(), "Top 10": _highest()}
    return dashboard("fleet", "fleet", rows)


def _now() -> tuple[Panel, ...]:
    return (
        number(
            "Alerts",
            f"count({FIRING})",
            none="0",
            colors=SHOULD_BE_0,
            about="Firing NovaCron alerts. Each alert has a runbook.",
        ),
        number("Ready nodes", total("novacron_node_ready")),
        number("Unreachable nodes", "max(novacron_silent_nodes)", colors=rising(1, 3)),
        number("VMs", "count(max by (vm_id) (novacron_vm_info))", none="0"),
        number(
            "Stuck VMs",
            "sum(max by (phase) (novacron_stuck_vms))",
            colors=MUST_BE_0,
            about="VMs that should be running but are not, or whose migration has stalled.",
        ),
        number(
            "Memory allocated",
            percent(total(GIVEN), total(CAPACITY)),
            unit="percent",
            colors=rising(80, 95),
        ),
    )


def _use() -> tuple[Panel, ...]:
    return (
        graph(
            "CPUs",
            {
                "available to VMs": total("novacron_node_capacity_cpus"),
                "allocated vCPUs": total("novacron_node_allocated_vcpus"),
                "busy": f"{total('novacron_node_usage_cpu_percent')} / 100",
            },
        ),
        graph(
            "Memory",
            {
                "available to VMs": total(CAPACITY),
                "allocated to VMs": total(GIVEN),
                "used": total("novacron_node_usage_memory_bytes"),
            },
            unit="bytes",
        ),
        graph(
            "Disk throughput",
            {
                "read": total("novacron_node_usage_disk_read_bytes_per_second"),
                "written": total("novacron_node_usage_disk_write_bytes_per_second"),
            },
            unit="Bps",
        ),
        graph(
            "Network traffic",
            {
                "received": total("novacron_node_usage_network_receive_bytes_per_second"),
                "sent": total("novacron_node_usage_network_transmit_bytes_per_second"),
            },
            unit="Bps",
        ),
    )


def _highest() -> tuple[Panel, ...]:
    busy, cpus = "novacron_node_usage_cpu_percent", "novacron_node_capacity_cpus"
    free, size = (
        f"max by (node, pool) (novacron_pool_{figure}_bytes)" for figure in ("free", "capacity")
    )
    return (
        graph(
            "CPU usage",
            {"{{node}}": highest(f"{of_nodes(busy)} / {of_nodes(cpus)}")},
            unit="percent",
            columns=8,
        ),
        graph(
            "Memory pressure",
            {"{{node}}": highest(of_nodes("novacron_node_usage_memory_pressure_percent"))},
            unit="percent",
            columns=8,
            about="Share of time in which a process on the node waited for memory.",
        ),
        graph(
            "Storage pool usage",
            {"{{pool}} {{node}}": highest(f"100 - {percent(free, size)}")},
            unit="percent",
            columns=8,
            about="Shared pools are shown without a node name.",
        ),
    )
