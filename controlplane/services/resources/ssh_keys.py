"""Serves SSH keys, and validates new ones."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.commands.resources.ssh_keys import AddSshKey, DeleteSshKey
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from controlplane.services.context import Context, Principal, write_permission
from controlplane.services.resources.named_resources import ResourceKind, item_after
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs
from controlplane.services.spec.validation import check_name
from shared.errors import FieldError, TextUnreadable, ValidationFailed
from shared.records.cloud_init import SshKey
from shared.text import ssh_public_keys
from shared.text.names import Name


class NewSshKey(Struct, frozen=True, kw_only=True):
    """``public_key``: a line as in ``authorized_keys``: type, key, and optionally a comment."""

    name: Name
    public_key: Annotated[str, Meta(min_length=1, max_length=8192)]


class SshKeyView(Struct, frozen=True, kw_only=True):
    """``fingerprint`` is the one that ``ssh-keygen -l`` prints."""

    id: str
    name: str
    tenant: str
    public_key: str
    fingerprint: str
    created_at: datetime


class SshKeyList(Struct, frozen=True, kw_only=True):
    items: tuple[SshKeyView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(SshKey))
async def add_ssh_key(context: Context, principal: Principal, new: NewSshKey) -> SshKeyView:
    """Add a key and return it.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    require_level(context.state, IMAGES_LEVEL, "SSH keys")
    check_name(new.name)
    line, fingerprint = parse_public_key(new.public_key)
    key = SshKey(
        id="",
        name=new.name,
        tenant=principal.scope.tenant,
        public_key=line,
        fingerprint=fingerprint,
        created_at=context.clock.now(),
    )
    key_id = await context.execute(AddSshKey(key=key, by=principal.author))
    return item_after(context, SSH_KEYS, key_id)


def parse_public_key(text: str) -> tuple[str, str]:
    """Return a public key as one line and its fingerprint. Raises ValidationFailed."""
    try:
        key = ssh_public_keys.parse_public_key(text)
    except ssh_public_keys.PrivateKeyGiven as error:
        raise _refused(
            f"{error}; this private key was sent over a network, so replace the pair"
        ) from error
    except TextUnreadable as error:
        raise _refused(str(error)) from error
    return key.line, key.fingerprint


def _refused(message: str) -> ValidationFailed:
    return ValidationFailed((FieldError("/public_key", "bad_format", message),))


SSH_KEYS = ResourceKind(
    record=SshKey,
    item=SshKeyView,
    listing=SshKeyList,
    view=lambda _, stored: view_from(SshKeyView, stored.record),
    delete=lambda key_id, by: DeleteSshKey(key_id=key_id, by=by),
    deletes="Delete an SSH key; guests that already have it keep it",
    create=add_ssh_key,
    creates="Add a public key that new VMs can refer to by name",
)
