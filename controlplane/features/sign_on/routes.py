"""Defines the routes of identity providers beyond those of every resource, and of sign-ons."""

from __future__ import annotations

from controlplane.api.route import Call, Route, get, patch, post
from controlplane.features.sign_on.schemas import GroupRoleOrder, NewSignOn
from controlplane.features.sign_on.services import directories, people, programs, providers

_PROVIDER = "/identity-providers/{identity_provider}"
_SERVICE_ACCOUNT = "/service-accounts/{service_account}"


async def _begin(call: Call) -> object:
    return await people.begin_sign_on(
        call.context, call.principal, call.body, is_own_page=call.is_own_page
    )


ROUTES: tuple[Route, ...] = (
    get("/login-options", providers.show_login_options, "List the providers for a login page"),
    post(
        "/sign-ons",
        people.begin_sign_on,
        "Begin a sign-on at an identity provider; POST /sessions ends it",
        handler=_begin,
        body=NewSignOn,
    ),
    post(
        "/me/actions/add-login",
        people.add_login,
        "Begin a sign-on that joins a provider's login to the caller's account",
        answers_once=True,
    ),
    get(
        "/me/provider-logout",
        people.show_provider_log_out,
        "Get the page at which the caller logs out at their identity provider",
    ),
    patch(
        _PROVIDER,
        providers.change_provider,
        "Change an identity provider, such as its secret",
        secrets=frozenset({"client_secret"}),
        immutable=frozenset({"/name", "/client_id", "/subject_claim"}),
    ),
    post(
        f"{_PROVIDER}/actions/test",
        providers.try_provider,
        "Ask an identity provider from this replica, and say what fails",
        answers_once=True,
    ),
    post(
        f"{_PROVIDER}/actions/grant",
        providers.set_group_role,
        "Give a provider's group a role in a tenant or in the cluster",
        body=GroupRoleOrder,
    ),
    post(
        f"{_PROVIDER}/actions/revoke",
        providers.set_group_role,
        "End the role of a provider's group in a tenant or in the cluster",
    ),
    post(
        f"{_PROVIDER}/actions/unlock",
        directories.unlock_person,
        "End the pause after a person's wrong passwords for a directory",
    ),
    post(
        providers.BACK_CHANNEL,
        people.log_out_by_provider,
        "End the sessions that a provider's log-out token names",
        form=True,
    ),
    post(
        f"{_SERVICE_ACCOUNT}/actions/trust",
        programs.add_trust,
        "Let a provider's tokens with certain claims log in as a service account",
    ),
    post(
        f"{_SERVICE_ACCOUNT}/actions/untrust",
        programs.end_trusts,
        "End a service account's trust in a provider's tokens, and its sessions",
    ),
)
