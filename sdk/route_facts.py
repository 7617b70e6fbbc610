"""Lists the routes that the transport treats specially; ``{}`` stands for a name."""

from __future__ import annotations

VERSION = "0.7.0"
PREVIOUS_RELEASE = "0.6"
# Writes that ignore an idempotency key, and are not safe to repeat.
UNREPEATABLE = (
    "POST /api/v1/backup-targets/actions/adopt",
    "POST /api/v1/me/actions/begin-second-factor",
    "POST /api/v1/me/actions/confirm-second-factor",
    "POST /api/v1/sessions",
)
