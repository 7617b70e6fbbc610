"""Encrypts the copies of VM records that nodes store, and decrypts those that they return.

The encryption is authenticated and bound to the cluster and the VM, so a node cannot change a
VM's tenant or anything else in its copy.
"""

from __future__ import annotations

import hashlib

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.crypto.encryption import Ciphertext, Encryptor, available, reencrypt_seed
from shared.messages.queries import Query, QueryKind
from shared.messages.record_copies import SealedCopy
from shared.records.cluster import Cluster
from shared.runtime.codec import pack, unpack

_ORIGIN_BYTES = 6
_DIGEST_BYTES = 10


def origin_of(cluster: Cluster) -> bytes:
    """Return the prefix of all stamps that a cluster makes in its present epoch."""
    return hashlib.sha256(f"{cluster.id}/{cluster.epoch}".encode()).digest()[:_ORIGIN_BYTES]


def stamp_of(origin: bytes, encryptor: Encryptor, copy: RecordCopy) -> bytes:
    """Return a copy's stamp; a new key changes it too, so that the old key can be deleted."""
    return origin + hashlib.sha256(encryptor.key_id.encode() + pack(copy)).digest()[:_DIGEST_BYTES]


def seal_copy(
    encryptor: Encryptor, cluster: Cluster, revision: int, copy: RecordCopy, stamp: bytes
) -> SealedCopy:
    """Raises Unavailable, RecordUnreadable for a seed under an older key that does not decrypt."""
    seeds = tuple(
        seed if seed.key_id == encryptor.key_id else reencrypt_seed(encryptor, seed)
        for seed in copy.seeds
    )
    copy = replace(copy, seeds=seeds, as_of=(cluster.epoch, revision))
    encrypted = encryptor.encrypt(pack(copy), _owner(cluster, copy.vm.id))
    return SealedCopy(vm_id=copy.vm.id, stamp=stamp, key_id=encrypted.key_id, data=encrypted.data)


def copy_query(query_id: str, vm_id: str, *, only_stored: bool = False) -> Query:
    """With ``only_stored``, the answer is empty until the newest copy is on the node's disk."""
    kind, payload = QueryKind.RECORD_COPY, b"stored" * only_stored
    return Query(id=query_id, kind=kind, vm_id=vm_id, domain_name="", payload=payload)


def open_copy(
    encryptor: Encryptor | None, cluster: Cluster, vm_id: str, answer: bytes
) -> RecordCopy:
    """Return the copy in a node's answer to ``copy_query``. Raises Unavailable without its key, and
    RecordUnreadable if it is damaged, or belongs to another VM or cluster.
    """
    sealed = unpack(answer, SealedCopy)
    encrypted = Ciphertext(sealed.key_id, sealed.data)
    packed = available(encryptor, "record copies").decrypt(encrypted, _owner(cluster, vm_id))
    return unpack(packed, RecordCopy)


def _owner(cluster: Cluster, vm_id: str) -> str:
    return f"{cluster.id}/{vm_id}"
