"""Parses the URL of an image's source, and hides its secrets for display. Pure."""

from __future__ import annotations

import base64
import re
from urllib.parse import unquote, urljoin, urlsplit

from controlplane.http_client import PORTS, HttpUrl
from controlplane.images.settings import ImageSettings
from shared.errors import SourceRefused

_VISIBLE = re.compile(r"[\x21-\x7e]+")
# Replaces possible secrets: a user's name and password, and a query, which may be a signature.
HIDDEN = "…"


class SourceUrl(HttpUrl, frozen=True):
    """``secret`` is the value of the header ``Authorization``, if any."""

    secret: str = ""

    def __repr__(self) -> str:
        return f"SourceUrl({self.public_text!r})"

    @property
    def public_text(self) -> str:
        """Return the URL without its secrets."""
        path, _, query = self.target.partition("?")
        user = f"{HIDDEN}@" if self.secret else ""
        return f"{self.scheme}://{user}{self.origin}{path}{'?' + HIDDEN if query else ''}"

    def followed(self, location: str, settings: ImageSettings) -> SourceUrl:
        """Return the target of a redirect. Raises SourceRefused.

        The secret is sent only to the origin that it was given for.
        """
        here = f"{self.scheme}://{self.origin}{self.target}"
        try:
            target = urljoin(here, location)
        except ValueError:
            raise SourceRefused("the URL redirects to an invalid URL") from None
        there = parse_source(target, settings)
        if (there.scheme, there.host, there.port) != (self.scheme, self.host, self.port):
            return there
        return SourceUrl(there.scheme, there.host, there.port, there.target, self.secret)


def parse_source(text: str, settings: ImageSettings) -> SourceUrl:
    """Parse a URL. Raises SourceRefused for one that images are not imported from."""
    if _VISIBLE.fullmatch(text) is None:
        raise SourceRefused("the URL has invalid characters")
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError:
        raise SourceRefused("the URL is invalid") from None
    if parts.scheme not in PORTS or (parts.scheme == "http" and not settings.allow_http):
        raise SourceRefused(
            f"images cannot be imported with {parts.scheme or 'such a URL'}: use an https URL"
        )
    if not parts.hostname:
        raise SourceRefused("the URL has no domain name")
    query = f"?{parts.query}" if parts.query else ""
    return SourceUrl(
        scheme=parts.scheme,
        host=parts.hostname,
        port=port or PORTS[parts.scheme],
        target=f"{parts.path or '/'}{query}",
        secret=_secret(parts.username, parts.password),
    )


def _secret(user: str | None, password: str | None) -> str:
    if user is None and password is None:
        return ""
    pair = f"{unquote(user or '')}:{unquote(password or '')}"
    return f"Basic {base64.b64encode(pair.encode()).decode()}"
