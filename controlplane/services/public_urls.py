"""Says at which URL people reach the cell."""

from __future__ import annotations

from controlplane.services.context import Context

# The console's page that exchanges a link's secret, or a provider's code, for a session.
LOGIN_PAGE = "/login"


def public_url(context: Context) -> str:
    """Return the cell's one name or, without one, the URL of this replica; no slash ends it."""
    return _one_name(context) or context.consoles.url.rstrip("/")


def public_urls(context: Context) -> tuple[str, ...]:
    """Return what ``public_url`` is on any replica."""
    if one := _one_name(context):
        return (one,)
    urls = (context.consoles.url, *(replica.url for replica in context.replicas()))
    return tuple(sorted({url.rstrip("/") for url in urls}))


def _one_name(context: Context) -> str:
    cluster = context.state.cluster()
    return "" if cluster is None else cluster.proxy.public_url
