"""Finds proxies that are not trusted, and API keys that are bound to one that is."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Network, IPv6Network, ip_network

from controlplane.services.context import Context, Principal
from controlplane.services.identity.api_keys import may_access, owner_name
from controlplane.services.issue import Issue, some
from controlplane.services.schemas.finding_views import FindingCode

Subnets = list[IPv4Network | IPv6Network]


def check_untrusted_proxies(context: Context) -> Iterator[Issue]:
    """Yield one issue for all addresses that have acted as proxies, unless they are trusted now."""
    trusted = _trusted(context)
    subnets = [ip_network(each) for each in trusted]
    seen = context.untrusted_proxies.recent(context.clock.now())
    missing = [each for each in seen if not _is_within(each, subnets)]
    if not missing:
        return
    # The option replaces the list. Any user can add an address here, so the admin has to choose.
    options = "".join(f" --trusted-proxy {each}" for each in (*trusted, "ADDRESS"))
    yield Issue(
        code=FindingCode.PROXY_NOT_TRUSTED,
        name="proxies",
        detail=(
            f"replica {context.replica} received requests with X-Forwarded-For from "
            f"{some(missing)}, and ignores the header: audit records, API keys and rate limits "
            "see the proxy's address instead of the client's"
        ),
        remedy=f"if it is your proxy: novacron cluster settings{options} (docs/proxy.md)",
    )


def check_keys_at_proxies(context: Context, principal: Principal) -> Iterator[Issue]:
    """Yield the keys that allow a trusted proxy's address, of those that the caller may delete.

    A subnet that is wider than the proxies' may be meant for clients in it.
    """
    subnets = [ip_network(each) for each in _trusted(context)]
    if not subnets:
        return
    now = context.clock.now()
    keys = (stored.record for stored in context.state.api_keys.values() if stored.record.addresses)
    for key in keys:
        has_ended = key.expires_at is not None and key.expires_at <= now
        if has_ended or not may_access(context, principal, key, "write"):
            continue
        if bound := [address for address in key.addresses if _is_within(address, subnets)]:
            yield Issue(
                code=FindingCode.API_KEY_BOUND_TO_PROXY,
                kind="api-key",
                id=key.id,
                name=f"{key.name or key.id} of {owner_name(context, key)}",
                detail=(
                    "allows the address of a trusted proxy, but requests through the proxy use "
                    "the client's address"
                ),
                own=f": {some(bound)}",
                remedy="create a key with the client's own address (novacron api-key create), "
                "then delete the old one",
            )


def _trusted(context: Context) -> tuple[str, ...]:
    cluster = context.state.cluster()
    return () if cluster is None else cluster.proxy.trusted_proxies


def _is_within(text: str, wider: Subnets) -> bool:
    """Return whether an address, or a whole subnet, lies in one of some subnets."""
    subnet = ip_network(text)
    return any(subnet[0] in each and subnet[-1] in each for each in wider)
