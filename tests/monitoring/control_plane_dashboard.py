"""Defines the dashboard of replicas and etcd."""

from __future__ import annotations

from grafana_foundation_sdk.builders.dashboard import Dashboard

from tests.monitoring.panels import (
    MUST_BE_1,
    NO,
    YES,
    Panel,
    dashboard,
    falling,
    graph,
    number,
    rising,
)
from tests.monitoring.queries import quantile, rate

ANSWERS = "novacron_http_request_duration_seconds"
WEEK_S, DAY_S = 7 * 86400.0, 86400.0


def build() -> Dashboard:
    """Return the dashboard."""
    rows = {"Status": _now(), "API and scheduler": _api(), "etcd": _store()}
    return dashboard("control-plane", "control plane", rows)


def _now() -> tuple[Panel, ...]:
    ends = 'min(novacron_certificate_end_timestamp_seconds{kind="replica"})'
    return (
        number("Replicas", "count(novacron_build_info)", none="0"),
        number(
            "Has a leader",
            "sum(novacron_is_leader)",
            colors=MUST_BE_1,
            words={0: NO, 1: YES},
            about="Without a leader nothing can be changed; guests keep running.",
        ),
        number(
            "etcd failure tolerance",
            "min(novacron_store_spare_members)",
            none="one member",
            colors=MUST_BE_1,
            about="Number of etcd members that can fail without losing quorum.",
        ),
        number(
            "etcd quota used",
            "max(novacron_store_used_percent)",
            unit="percent",
            colors=rising(85, 90),
            about="At 90 % or more, new VMs are refused.",
        ),
        number(
            "Certificates expire in",
            f"{ends} - time()",
            unit="s",
            colors=falling(2 * WEEK_S, WEEK_S),
        ),
        number(
            "Last backup",
            "time() - max(novacron_backup_timestamp_seconds)",
            unit="s",
            colors=rising(2 * DAY_S, WEEK_S),
        ),
    )


def _api() -> tuple[Panel, ...]:
    rejections = rate("novacron_placement_rejections_total")
    return (
        graph(
            "Requests by status",
            {"{{status}}": f"sum by (status) ({rate(f'{ANSWERS}_count')})"},
            unit="reqps",
        ),
        graph(
            "API latency",
            {"p50": quantile(0.5, ANSWERS), "p99": quantile(0.99, ANSWERS)},
            unit="s",
        ),
        graph(
            "Operations per minute",
            {
                "{{kind}} {{state}}": "60 * "
                f"sum by (kind, state) ({rate('novacron_operations_total')})"
            },
        ),
        graph(
            "Event loop lag (p99)",
            {"{{instance}}": quantile(0.99, "novacron_event_loop_stall_seconds", "instance")},
            unit="s",
            about="Sustained lag means that the replica is overloaded.",
        ),
        graph(
            "VM placement latency",
            {"p99": quantile(0.99, "novacron_placement_duration_seconds")},
            unit="s",
        ),
        graph(
            "Placement rejections per minute",
            {"{{reason}}": f"60 * sum by (reason) ({rejections})"},
        ),
    )


def _store() -> tuple[Panel, ...]:
    requests = "novacron_etcd_request_duration_seconds"
    return (
        graph(
            "etcd latency (p99)",
            {"{{method}}": quantile(0.99, requests, "method")},
            unit="s",
            about="Every change waits for etcd: a slow disk or network of a member shows here.",
        ),
        graph(
            "etcd database size",
            {
                "quota": "max(novacron_store_quota_bytes)",
                "{{member}}": "max by (member) (novacron_store_size_bytes)",
                "{{member}}, in use": "max by (member) (novacron_store_in_use_bytes)",
            },
            unit="bytes",
        ),
    )
