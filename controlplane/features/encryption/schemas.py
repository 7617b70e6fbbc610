"""Defines the requests and views of tenants' keys, and of the encryption of a VM's disks."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from shared.records.encryption.tenant_keys import ServerState


class KeyRequest(Struct, frozen=True, kw_only=True):
    """``kms`` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's key.

    It needs a ``token``. ``kms_ca`` is the CA of its certificate, as PEM. A field that is left
    out keeps its value, and the key is wrapped again with the transit key's latest version.
    """

    kms: Annotated[str, Meta(max_length=1000)] | None = None
    kms_ca: Annotated[str, Meta(max_length=16_384)] | None = None
    token: Annotated[str, Meta(max_length=4096)] | None = None


class NewKey(KeyRequest, frozen=True, kw_only=True):
    """``kms`` is the URL of a transit key in Vault or OpenBao, which then wraps the tenant's key.

    It needs a ``token``. ``kms_ca`` is the CA of its certificate, as PEM. The tenant can create no
    disks until a backup of the control plane has the key, unless ``without_backup`` is set.
    """

    without_backup: bool = False


class KeyServerView(Struct, frozen=True, kw_only=True):
    """``reason`` is why its ``state`` is not ``ok``, which it has been ``since`` then.

    ``holds_starts``: the leader does not have the key, so the tenant's encrypted VMs cannot start.
    """

    url: str
    ca: str
    state: ServerState
    reason: str
    since: datetime | None
    holds_starts: bool


class ClearData(Struct, frozen=True, kw_only=True):
    """``kind`` is ``vm``, ``standby``, ``volume``, ``deleted-vm`` or ``deleted-volume``."""

    kind: str
    id: str
    name: str
    disks: tuple[str, ...] = ()


class TenantKeyView(Struct, frozen=True, kw_only=True):
    """A tenant's key, without its secret. ``backed_up``: the control plane's last backup has it.

    It is destroyed at ``destroy_at``, unless it ``awaits_confirmation`` after a restore of the
    control plane; ``stays_readable`` then lists what that does not erase. ``running_vms`` have the
    key in their QEMU. ``in_clear`` is the tenant's data that is not encrypted. Both are cut at 200.
    The key does not apply in the tenant's ``other_cells`` of a federation: each needs its own.
    """

    id: str
    tenant: str
    tenant_name: str
    created_at: datetime
    updated_at: datetime
    kms: KeyServerView | None
    backed_up: bool
    destroy_at: datetime | None
    awaits_confirmation: bool
    stays_readable: tuple[str, ...]
    encrypted_vms: int
    encrypted_volumes: int
    running_vms: tuple[str, ...]
    in_clear: tuple[ClearData, ...]
    in_clear_total: int
    other_cells: tuple[str, ...]


class DestructionOrder(Struct, frozen=True, kw_only=True):
    """``confirm`` is the tenant's name; a dry run needs none."""

    confirm: Annotated[str, Meta(max_length=128)] = ""


class DestructionPlan(Struct, frozen=True, kw_only=True):
    """The key would be destroyed at ``destroy_at``, unless there are ``blockers``."""

    id: str
    tenant_name: str
    destroy_at: datetime
    blockers: tuple[str, ...]
    stays_readable: tuple[str, ...]


class EncryptionOrder(Struct, frozen=True, kw_only=True):
    """``mib_per_s`` limits the copy rate; 0 for no limit."""

    mib_per_s: Annotated[int, Meta(ge=0, le=100_000)] = 0
