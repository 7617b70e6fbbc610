"""Chooses the tenants that `novacron doctor` and `novacron status` report on."""

from __future__ import annotations

from http import HTTPStatus

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation
from sdk.views.login import MeView


def choose_health_scope(invocation: Invocation) -> str:
    """Go on with all tenants if the caller may see them, unless the command names one.

    A context's saved tenant is only a default for new objects, and must not hide failures. Returns
    the name of the one tenant that is covered; empty for all. Raises what requests raise.
    """
    if invocation.every_tenant:
        return ""
    is_chosen = bool(invocation.tenant or invocation.environ.get("NOVACRON_TENANT"))
    if invocation.every_cell:
        # The hub shows each caller the tenants that they may see.
        if not is_chosen:
            invocation.show_every_tenant()
        return ""
    me = invocation.client.get_as(MeView, path_of("me"))
    sees_cluster = "cluster:read" in me.permissions
    if is_chosen or not (sees_cluster or me.cluster_role):
        return me.tenant_name or ""
    invocation.show_every_tenant()
    if sees_cluster or _is_accepted(invocation):
        return ""
    invocation.show_own_tenant()
    return me.tenant_name or ""


def _is_accepted(invocation: Invocation) -> bool:
    """Return whether all tenants may be asked for: a cluster role's key can be limited to one."""
    try:
        invocation.client.get(path_of("me"))
    except ApiProblem as error:
        if error.problem.status != HTTPStatus.NOT_FOUND:
            raise
        return False
    return True
