"""Defines the routes of the hub's list of cells, and those of a member."""

from __future__ import annotations

from controlplane.api.rate_limits import RateClass
from controlplane.api.route import Route, delete, get, patch, post
from controlplane.features.federation.services import joining, labels, membership, shared_tenants

_MEMBERSHIP = "/federation/membership"

ROUTES: tuple[Route, ...] = (
    post(
        "/cells",
        joining.join_cell,
        "Join a cell to this hub, with the cell's join token",
        plan=joining.plan_join,
        status=201,
        secrets=frozenset({"token"}),
    ),
    patch("/cells/{cell}", joining.change_cell, "Change a cell's name, labels, endpoints or CA"),
    post(
        "/cells/{cell}/actions/forget",
        joining.forget_cell,
        "Remove an unreachable cell without telling it",
    ),
    get(
        "/cells/{cell}/tenants/{tenant}",
        shared_tenants.get_cell_tenant,
        "Ask a cell for its name of one of the hub's tenants, and what that owns there",
    ),
    post(
        "/federation/join-tokens",
        membership.create_cell_token,
        "Create the token with which a hub joins this cluster; it is shown only once",
        status=201,
        answers_once=True,
    ),
    # The hub's revocations must not wait behind its lists.
    get(
        _MEMBERSHIP,
        membership.show_membership,
        "Get this cluster's membership of a federation",
        rate_class=RateClass.APART,
    ),
    patch(_MEMBERSHIP, membership.change_membership, "Change the cap on the hub's roles"),
    delete(_MEMBERSHIP, membership.leave_hub, "Leave the federation, also without the hub"),
    get(
        "/federation/labels", labels.show_labels, "Get the name and labels that rules read as cell"
    ),
    patch(
        "/federation/labels",
        labels.change_labels,
        "Change the labels of a cluster that is in no federation",
    ),
    get(
        "/federation/tenants",
        membership.show_tenant_map,
        "Get the hub's ids of the tenants that it shares with this cell",
    ),
    post("/federation/offer", membership.show_offer, "For a hub: ask what a join token offers"),
    post("/federation/actions/join", membership.join_hub, "For a hub: use a join token"),
    post(
        "/federation/directory",
        membership.take_directory,
        "For the hub: send tenants, accounts and roles",
        rate_class=RateClass.APART,
    ),
    post(
        "/federation/actions/check-labels",
        membership.check_labels,
        "For the hub: list the VMs that would get no node with other labels",
    ),
    post(
        "/federation/actions/confirm-ca",
        membership.confirm_ca,
        "For the hub: say which of this cell's CAs it trusts",
        rate_class=RateClass.APART,
    ),
    post(
        "/federation/actions/release",
        membership.release_cell,
        "For the hub: end this cell's membership",
        rate_class=RateClass.APART,
    ),
)
