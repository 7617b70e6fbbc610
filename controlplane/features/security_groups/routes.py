"""Defines the routes that change security groups, and a NIC's list of them."""

from __future__ import annotations

from controlplane.api.route import Route, patch
from controlplane.features.security_groups.services import groups, nics

ROUTES: tuple[Route, ...] = (
    patch(
        "/security-groups/{security_group}",
        groups.change_group,
        "Change the rules of a security group; they apply at once",
        plan=groups.plan_group_change,
    ),
    patch(
        "/vms/{vm}/nics/{nic}",
        nics.set_nic_groups,
        "Set the groups, link state, rate limit or virtual IPs of a NIC, named by MAC or network",
        plan=nics.plan_nic_groups,
    ),
)
