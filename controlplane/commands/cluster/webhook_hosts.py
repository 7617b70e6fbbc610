"""Checks the hosts to which tenants' webhooks may lead, and gives each a single spelling."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.cluster.proxy import https_origin
from shared.errors import FieldError
from shared.parts.cluster.settings import WebhookSettings

_HTTPS = "https://"


def webhook_faults(settings: WebhookSettings) -> Iterator[FieldError]:
    """Yield a fault for each host that cannot be used."""
    for position, text in enumerate(settings.hosts):
        try:
            _normalized(text)
        except ValueError as error:
            yield FieldError(f"/webhooks/hosts/{position}", "bad_format", str(error))


def normalized_webhooks(settings: WebhookSettings) -> WebhookSettings:
    """Return settings without faults as they are stored; each host is in them once."""
    return WebhookSettings(hosts=tuple(dict.fromkeys(map(_normalized, settings.hosts))))


def _normalized(text: str) -> str:
    """Return a host in lower case, with its port unless that is 443. Raises ValueError."""
    if "*" in text.removeprefix("*.") and "://" not in text:
        raise ValueError("may have * only as its whole first label, as in *.example.com")
    try:
        # With a label in its place, the star passes only before a valid name.
        origin = https_origin(_HTTPS + text.replace("*", "x")).removeprefix(_HTTPS)
    except ValueError:
        raise ValueError(
            "must be a host name or address without https:// or a path, with a port unless it is "
            "443, such as hooks.example.com, *.example.com or 10.0.0.5:8443"
        ) from None
    return f"*{origin[1:]}" if text.startswith("*.") else origin
