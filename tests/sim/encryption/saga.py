"""Prepares and asks for the saga of ``vm encrypt``, for ``saga_world.py``."""

from controlplane.features.encryption.schemas import EncryptionOrder, NewKey
from controlplane.features.encryption.services.conversion import encrypt_vm
from controlplane.features.encryption.services.keys import create_key
from tests.sim.cluster import ADMIN


async def clear_vm(world):
    vm_id = await world.vm("web", "default")
    await create_key(world.cluster.context(), ADMIN, "default", NewKey(without_backup=True))
    return vm_id


async def encrypt(world, target):
    await encrypt_vm(world.cluster.context(), ADMIN, target, EncryptionOrder())
