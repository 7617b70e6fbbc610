"""Defines the dashboard of one VM, from the agents' metrics of its libvirt domain."""

from __future__ import annotations

from grafana_foundation_sdk.builders.dashboard import Dashboard

from tests.monitoring.panels import Panel, choice, dashboard, graph, number
from tests.monitoring.queries import rate, selected

DOMAIN = 'domain="$domain"'
# libvirt's numbers.
STATES = {1: "running", 3: "paused", 5: "shut off", 6: "crashed"}


def build() -> Dashboard:
    """Return the dashboard."""
    named = selected("novacron_vm_info", 'tenant="$tenant", vm="$vm"')
    choices = [
        choice("tenant", "Tenant", "label_values(novacron_vm_info, tenant)"),
        choice("vm", "VM", 'label_values(novacron_vm_info{tenant="$tenant"}, vm)'),
        choice("domain", "Domain", f"label_values({named}, domain)", hidden=True),
    ]
    return dashboard("vm", "VM", {"Status": _now(), "Usage": _use()}, choices)


def _figure(name: str) -> str:
    return f"max({selected(f'libvirt_domain_{name}', DOMAIN)})"


def _rate(name: str) -> str:
    return f"sum({rate(f'libvirt_domain_{name}_total', DOMAIN)})"


def _now() -> tuple[Panel, ...]:
    return (
        number("State", _figure("info_state"), words=STATES),
        number("vCPUs", _figure("info_virtual_cpus")),
        number("Memory", _figure("info_maximum_memory_bytes"), unit="bytes"),
    )


def _use() -> tuple[Panel, ...]:
    return (
        graph(
            "CPUs",
            {"vCPUs": _figure("info_virtual_cpus"), "busy": _rate("info_cpu_time_seconds")},
        ),
        graph(
            "Memory",
            {
                "configured": _figure("info_maximum_memory_bytes"),
                "used on the node": _figure("info_memory_usage_bytes"),
                "free in the guest": _figure("memory_stats_usable_bytes"),
            },
            unit="bytes",
        ),
        graph(
            "Disk throughput",
            {
                "read": _rate("block_stats_read_bytes"),
                "written": _rate("block_stats_write_bytes"),
            },
            unit="Bps",
        ),
        graph(
            "Disk IOPS",
            {
                "reads": _rate("block_stats_read_requests"),
                "writes": _rate("block_stats_write_requests"),
            },
            unit="iops",
        ),
        graph(
            "Network traffic",
            {
                "received": _rate("interface_stats_receive_bytes"),
                "sent": _rate("interface_stats_transmit_bytes"),
            },
            unit="Bps",
        ),
        graph(
            "Node",
            {"{{node}}": f"max by (node) ({selected('novacron_vm_info', DOMAIN)})"},
            about="One line for each node that the VM ran on.",
        ),
    )
