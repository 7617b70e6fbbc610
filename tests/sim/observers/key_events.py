"""Defines the faults that the witness of tenants' keys reports."""

from __future__ import annotations

from msgspec import Struct


class DataInClear(Struct, frozen=True):
    """Data of an encrypted disk is in a file without its key, or a new disk lacks the key."""

    complaint: str


class KeyLost(Struct, frozen=True):
    """A record names a file whose key was destroyed."""

    complaint: str


class KeyMisdirected(Struct, frozen=True):
    """A passphrase was sent to a node that has no use for it."""

    complaint: str


class SecretStored(Struct, frozen=True):
    """A commit has a passphrase, or a key server's token, in clear."""

    complaint: str


KeyEvent = DataInClear | KeyLost | KeyMisdirected | SecretStored
