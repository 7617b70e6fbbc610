"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct


class VmRecoveryView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant_name: str = ""
    nodes: tuple[str, ...] = ()
    recovered: bool = False
    phase: str = ""
    obstacles: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


class RecoveryView(Struct, frozen=True):
    items: tuple[VmRecoveryView, ...] = ()
    remaining: tuple[str, ...] = ()


class UnrecordedFile(Struct, frozen=True):
    kind: str = ""
    owner: str = ""
    vm_name: str = ""
    pool: str = ""
    node: str = ""
    name: str = ""
    used_bytes: int = 0


class UnrecordedFiles(Struct, frozen=True):
    items: tuple[UnrecordedFile, ...] = ()
    total: int = 0
    unchecked: tuple[str, ...] = ()
