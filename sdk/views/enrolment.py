"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class Issued(Struct, frozen=True):
    certificate: str = ""
    qemu_certificate: str = ""
    ca: str = ""
    peers_ca: str = ""
    qemu_ca: str = ""
    expires_at: datetime | None = None


class EnrolmentView(Struct, frozen=True):
    approved: bool = False
    certificates: Issued | None = None


class IssuedToVault(Struct, frozen=True):
    certificate: str = ""
    ca: str = ""
    peers_ca: str = ""
    expires_at: datetime | None = None


class VaultEnrolmentView(Struct, frozen=True):
    approved: bool = False
    certificates: IssuedToVault = IssuedToVault()
