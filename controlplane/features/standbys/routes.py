"""Defines the routes of standbys beyond those of all resource kinds."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.standbys.services import copies, node_loss, standbys, starts

ROUTES: tuple[Route, ...] = (
    patch(
        "/standbys/{standby}",
        standbys.change_standby,
        "Change a standby (replication job)",
        immutable=frozenset({"/name", "/vm"}),
    ),
    get(
        "/standby-summary",
        copies.get_standby_summary,
        "List replicated VMs with the state of their standby copies, worst first",
    ),
    get(
        "/vms/{vm}/standby",
        copies.get_vm_copies,
        "Get a VM's replication settings and standby copies",
    ),
    get(
        "/vms/{vm}/node-loss",
        node_loss.get_node_loss,
        "Get what would happen to a VM if its node were lost now",
    ),
    post(
        "/vms/{vm}/actions/start-from-standby",
        starts.start_from_standby,
        "Start a VM from a copy on another node, once it is stopped or its node is confirmed off",
        plan=starts.plan_start_from_standby,
    ),
)
