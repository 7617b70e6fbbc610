"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct


class PublicKey(Struct, frozen=True):
    kid: str = ""
    x: str = ""
    kty: str = ""
    crv: str = ""
    alg: str = ""
    use: str = ""


class PublicKeys(Struct, frozen=True):
    keys: tuple[PublicKey, ...] = ()


class Check(Struct, frozen=True):
    name: str = ""
    ok: bool = False
    detail: str = ""
    needed: bool = False


class Readiness(Struct, frozen=True):
    ready: bool = False
    checks: tuple[Check, ...] = ()


class TargetGroup(Struct, frozen=True):
    targets: tuple[str, ...] = ()
    labels: dict[str, str] = {}
