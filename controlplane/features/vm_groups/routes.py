"""Defines the routes of VM groups, besides those that every resource kind has."""

from __future__ import annotations

from controlplane.api.route import Route, get, patch, post
from controlplane.features.vm_groups.services import groups, load

_GROUP = "/vm-groups/{vm_group}"

ROUTES: tuple[Route, ...] = (
    patch(
        _GROUP,
        groups.change_group,
        "Scale a VM group, change its settings, or start a rolling update",
        plan=groups.plan_group_change,
        secrets=groups.VM_GROUP_KIND.secrets,
    ),
    post(
        f"{_GROUP}/actions/rollback",
        groups.roll_back_group,
        "Return a VM group to its previous version, by a rolling update",
    ),
    post(
        f"{_GROUP}/actions/release",
        groups.release_group,
        "Delete a VM group, and keep its members as ordinary VMs",
    ),
    post(
        f"{_GROUP}/members/{{vm}}/actions/release",
        groups.release_member,
        "Make a member an ordinary VM; the group adds another if it then has too few",
    ),
    get(f"{_GROUP}/addresses", load.list_addresses, "List the addresses of the ready members"),
    get(f"{_GROUP}/load", load.get_load, "Get the members' CPU use, and a suggested schedule"),
)
