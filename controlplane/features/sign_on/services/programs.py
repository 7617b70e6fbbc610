"""Lets programs log in as a service account with a token of their platform, such as GitHub."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from controlplane.commands.upgrade import require_sign_on
from controlplane.features.sign_on import id_tokens
from controlplane.features.sign_on.commands.programs import AddTrust, EndTrusts, OpenProgramSession
from controlplane.features.sign_on.id_tokens import BadToken, Claims, printable
from controlplane.features.sign_on.providers import Providers
from controlplane.features.sign_on.schemas import TrustEnd, TrustOrder
from controlplane.features.sign_on.services.providers import audience_of, find_provider
from controlplane.services.authentication import tenant_name
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.identity.accounts import SERVICE_ACCOUNTS, ServiceAccountView
from controlplane.services.identity.api_keys import checked_tenant
from controlplane.services.identity.sessions import Login, login_of, new_session
from controlplane.services.identity.signing import signer
from controlplane.services.identity.trust_claims import names_an_owner, owner_claims
from controlplane.services.resources.named_resources import find_item, item_after, narrowed
from controlplane.services.scope import needs, shown
from shared.errors import FieldError, ProviderFailed, SignOnRefused
from shared.records.identity import WHOLE_CLUSTER, ServiceAccount, Trust
from shared.records.sign_on import IdentityProvider
from shared.runtime.codec import to_json
from shared.text.names import normal_name


@needs(SERVICE_ACCOUNTS.writes, Permission.ME_WRITE)
async def add_trust(
    context: Context, principal: Principal, reference: str, order: TrustOrder
) -> ServiceAccountView:
    """Let a provider's tokens log in as a service account, and return the account.

    The caller needs all that an API key of the account would need. Raises Forbidden, NotFound,
    ValidationFailed, Conflict, UpgradeUnfinished.
    """
    account = find_item(context, principal, SERVICE_ACCOUNTS, reference).record
    provider = find_provider(context, order.provider)
    faults = list(_trust_faults(provider, order))
    tenant = checked_tenant(context, principal, account, order.tenant, order.scopes, faults)
    trust = Trust(
        id="", provider=provider.id, claims=order.claims, tenant=tenant, scopes=order.scopes
    )
    await context.execute(AddTrust(account_id=account.id, trust=trust, by=principal.author))
    return _account_view(context, principal, account)


@needs(SERVICE_ACCOUNTS.writes)
async def end_trusts(
    context: Context, principal: Principal, reference: str, end: TrustEnd
) -> ServiceAccountView:
    """End trusts and their sessions, and return the account. Raises Forbidden, NotFound."""
    account = find_item(context, principal, SERVICE_ACCOUNTS, reference).record
    provider = find_provider(context, end.provider)
    command = EndTrusts(
        account_id=account.id, provider_id=provider.id, claims=end.claims, by=principal.author
    )
    await context.execute(command)
    return _account_view(context, principal, account)


async def exchange_token(
    context: Context, principal: Principal, reference: str, tenant: str | None, token: str
) -> Login:
    """Open a session of an hour for a token that a service account trusts.

    Raises SignOnRefused, ProviderFailed, TooManyAttempts, UpgradeUnfinished, Unavailable.
    """
    require_sign_on(context.state)
    signs = signer(context)
    with context.passwords.attempt(principal.address):
        proven = await _proven(context, token)
        account, trust = _trusting(context, reference, tenant, proven)
    session, secret = new_session(context, principal.address, browser=False)
    # No refresh token belongs to it.
    session = replace(session, user=account.id, trust=trust.id, family="")
    by = replace(principal.author, principal=account.name, account=account.id)
    await context.execute(OpenProgramSession(session=session, by=by))
    return login_of(context, secret, signs)


async def _proven(context: Context, token: str) -> dict[str, Claims]:
    """Return a token's claims by the providers that have made it; issuers may share a name."""
    proven: dict[str, Claims] = {}
    failure: Exception = BadToken("is from an issuer that is not a configured identity provider")
    try:
        issuer = id_tokens.stated_issuer(token)
    except BadToken as bad:
        issuer, failure = "", bad
    providers = [each.record for each in context.state.all_of(IdentityProvider)]
    for provider in (each for each in providers if issuer and each.issuer == issuer):
        try:
            with context.ports[Providers].asking(provider) as contact:
                claims = await contact.issuer.claims(token, audience_of(context))
            id_tokens.check_current(claims, context.clock.now())
            proven[provider.id] = claims
        except (BadToken, ProviderFailed) as failed:
            failure = failed
    if proven:
        return proven
    raise SignOnRefused(f"the token {failure}") if isinstance(failure, BadToken) else failure


def _trusting(
    context: Context, reference: str, tenant: str | None, proven: dict[str, Claims]
) -> tuple[ServiceAccount, Trust]:
    """Return the account and its first trust that fits. Raises SignOnRefused."""
    state, found = context.state, []
    for account in (each.record for each in state.all_of(ServiceAccount)):
        if normal_name(reference) in (account.id, account.name) and not account.disabled:
            found += [(account, trust) for trust in account.trusts if _fits(trust, proven)][:1]
    if tenant is not None:
        # A job names the tenant that it works in, which need not own its account.
        own = [each for each in found if _is_among(context, tenant, [each[0].tenant])]
        found = own or [each for each in found if _is_among(context, tenant, each[0].roles)]
    if len(found) > 1:
        raise SignOnRefused(
            f"service accounts {shown(reference)} of several tenants trust the token: specify your "
            "tenant (novacron --tenant NAME)"
        )
    if not found:
        # The same for an account that does not exist.
        subject = printable(next(iter(proven.values())).get("sub"))
        raise SignOnRefused(
            f"no service account {shown(reference)} trusts the token of {subject}: compare its "
            "claims with those of novacron service-account show ACCOUNT"
        )
    return found[0]


def _is_among(context: Context, tenant: str, places: Iterable[str]) -> bool:
    """Return whether a tenant is one of some places, without telling whether it exists."""
    return any(
        place == WHOLE_CLUSTER or normal_name(tenant) in (place, tenant_name(context.state, place))
        for place in places
    )


def _fits(trust: Trust, proven: dict[str, Claims]) -> bool:
    claims = proven.get(trust.provider)
    if claims is None:
        return False
    stated = ((id_tokens.claim_at(claims, name), wanted) for name, wanted in trust.claims.items())
    return all(
        value == wanted or (isinstance(value, int) and to_json(value).decode() == wanted)
        for value, wanted in stated
    )


def _trust_faults(provider: IdentityProvider, order: TrustOrder) -> Iterator[FieldError]:
    if provider.directory is not None:
        yield FieldError("/provider", "not_allowed", "is a directory, which issues no tokens")
    for name, value in order.claims.items():
        if "*" in name + value:
            message = (
                f"{shown(f'{name}={value}')} would match no token, since claims are compared "
                "exactly and * is not a wildcard: add one trust for each value, or use another "
                "claim, such as environment"
            )
            yield FieldError("/claims", "not_allowed", message)
    if not names_an_owner(provider.issuer, order.claims):
        message = (
            f"needs a claim that identifies the owner, such as {owner_claims(provider.issuer)}: "
            f"otherwise anyone with a token from {provider.name} could log in"
        )
        yield FieldError("/claims", "missing", message)


def _account_view(
    context: Context, principal: Principal, account: ServiceAccount
) -> ServiceAccountView:
    view = item_after(context, SERVICE_ACCOUNTS, account.id)
    return narrowed(context, principal, SERVICE_ACCOUNTS, view)
