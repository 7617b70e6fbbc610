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
        "Start single sign-on (SSO) at an identity provider; POST /sessions completes it",
        handler=_begin,
        body=NewSignOn,
    ),
    post(
        "/me/actions/add-login",
        people.add_login,
        "Start a sign-on that links a provider's login to the caller's account",
        answers_once=True,
    ),
    get(
        "/me/provider-logout",
        people.show_provider_log_out,
        "Get the logout URL of the caller's identity provider",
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
        "Test an identity provider from this replica",
        answers_once=True,
    ),
    post(
        f"{_PROVIDER}/actions/grant",
        providers.set_group_role,
        "Grant a provider's group a role in a tenant or in the cluster",
        body=GroupRoleOrder,
    ),
    post(
        f"{_PROVIDER}/actions/revoke",
        providers.set_group_role,
        "Revoke the role of a provider's group in a tenant or in the cluster",
    ),
    post(
        f"{_PROVIDER}/actions/unlock",
        directories.unlock_person,
        "Unlock a directory user after too many wrong passwords",
    ),
    post(
        providers.BACK_CHANNEL,
        people.log_out_by_provider,
        "End the sessions named in a provider's back-channel logout token",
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
        "Revoke a service account's trust in a provider's tokens, and its sessions",
    ),
)
