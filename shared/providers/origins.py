"""Validates ``[clouds]``."""

from __future__ import annotations

from urllib.parse import urlsplit

from shared.errors import ConfigInvalid, FieldError
from shared.providers.settings import CloudSettings
from shared.transport import client_tls


def checked_origins(settings: CloudSettings) -> frozenset[tuple[str, int]]:
    """Return the hosts with their ports. Raises ConfigInvalid with every error."""
    origins, errors = set(), []
    for position, entry in enumerate(settings.hosts):
        try:
            parts = urlsplit(f"//{entry}")
            origins.add((parts.hostname or "", parts.port or 443))
        except ValueError as error:
            errors.append(FieldError(f"/clouds/hosts/{position}", "invalid", str(error)))
    if settings.ca is not None:
        try:
            client_tls.trusting(ca_file=str(settings.ca))
        except OSError as error:
            errors.append(FieldError("/clouds/ca", "unreadable", str(error)))
    if errors:
        raise ConfigInvalid("of clouds", tuple(errors))
    return frozenset(origins)
