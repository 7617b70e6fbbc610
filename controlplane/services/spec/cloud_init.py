"""Collects the cloud-init data of a new VM and encrypts it before it leaves this replica."""

from __future__ import annotations

from controlplane.encryption import available
from controlplane.services.context import Context, Principal
from controlplane.services.schemas.requests import CloudInit, NewVm
from controlplane.state import ClusterState
from shared.records.cloud_init import SealedSeed, Seed, SshKey, owner_of
from shared.runtime.codec import pack


def encrypted_seed(context: Context, principal: Principal, new: NewVm) -> SealedSeed | None:
    """Return a new VM's encrypted cloud-init data; None if it needs none.

    A guest that boots from an image gets at least its name and addresses. Raises Unavailable.
    """
    spec = new.spec
    has_image = any(disk.source is not None for disk in spec.disks)
    has_content = new.cloud_init is not None or spec.guest.hostname or spec.guest.ssh_keys
    if not (has_image or has_content):
        return None
    tenant = principal.scope.tenant
    return seal(context, tenant, seed_of(context.state, tenant, new))


def seed_of(state: ClusterState, tenant: str, new: NewVm) -> Seed:
    spec, given = new.spec, new.cloud_init or CloudInit()
    keys = (state.named(SshKey, name, tenant) for name in spec.guest.ssh_keys)
    return Seed(
        hostname=spec.guest.hostname or new.name.partition(".")[0],
        ssh_keys=tuple(key.public_key for key in keys if key is not None),
        user_data=given.user_data,
        vendor_data=given.vendor_data,
        network_config=given.network_config,
    )


def seal(context: Context, tenant: str, seed: Seed) -> SealedSeed:
    """Return the new record of a tenant's cloud-init data. Raises Unavailable."""
    seed_id = context.new_id("seed")
    encrypted = available(context.encryptor, "cloud-init data").encrypt(
        pack(seed), owner_of(seed_id, tenant)
    )
    return SealedSeed(
        id=seed_id,
        tenant=tenant,
        key_id=encrypted.key_id,
        sealed=encrypted.data,
        created_at=context.clock.now(),
    )
