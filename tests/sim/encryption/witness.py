"""Follows the data of encrypted disks through the nodes' files, and secrets through the cluster.

Guests write markers to their encrypted disks. A marker is a number that is used once, so that any
file which has it must have the key of that disk, whatever a record says.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Iterator

from agent.simulated.storage import SimulatedStorage
from shared.derived.vm_properties import all_files, files_of
from shared.journals.backups import RestoreJournal
from shared.model import Operation, Record, Vm
from shared.parts.attachments import PoolFile
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.standbys import StandbySeries, copy_file
from shared.records.volumes import Volume
from shared.runtime.codec import pack
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.encryption.key_server import TOKENS
from tests.sim.observers.deleted_replay import item_of
from tests.sim.observers.events import Committed, RecordsLost, SimEvent
from tests.sim.observers.key_events import (
    DataInClear,
    KeyEvent,
    KeyLost,
    KeyMisdirected,
    SecretStored,
)
from tests.sim.observers.replay import Replay
from tests.worlds.api.key_server import ModelKeyServers

# No other workload writes to this block.
BLOCK = 6000
# Shorter than any copy of a file.
LOOK_S = 0.5
ANY_NODE = "*"

# A node's id, and a key's.
Use = tuple[str, str]


class KeyWitness:
    """``keys`` are as etcd has them. ``take`` gets every event, after the replay."""

    def __init__(self, cluster: SimCluster, replay: Replay, server: ModelKeyServers) -> None:
        self._cluster = cluster
        self._replay = replay
        self._server = server
        self.keys: dict[str, TenantKey] = {}
        self._passphrases: dict[str, bytes] = {}
        # The key of each marker, by its number.
        self._markers: dict[int, str] = {}
        self._known: set[str] = set()
        # What each record gives its nodes a use for, and the revisions at which uses have ended.
        # Records of several kinds have a VM's id.
        self._uses: dict[tuple[type[Record], str], set[Use]] = {}
        self._ended_at: dict[Use, int] = {}
        cluster.network.tap = self._see_message

    def key_of(self, tenant: str) -> TenantKey | None:
        own = (key for key in self.keys.values() if key.tenant == tenant)
        return next((key for key in own if key.destroyed_at is None), None)

    def write_markers(self) -> None:
        """Have guests write to each disk that is encrypted, by any of its headers or its record."""
        for node in self._cluster.nodes.values():
            storage = node.state.storage
            for _, domain in sorted(node.state.domains.items()):
                writes = domain.executes and domain.vm_id and domain.loaded_from is None
                for file in domain.disks.values() if writes else ():
                    vm = self._replay.vms.get(domain.vm_id or "")
                    if key := max(_headers(storage, file)) or _recorded_key(vm, file):
                        self._markers[len(self._markers) + 1] = key
                        storage.write(file, BLOCK, len(self._markers))

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            for place, marker, found in self._places():
                key = self._markers.get(marker)
                # A backup outlives the key, and is restored with the tenant's next one.
                if key in self.keys and found != key and self.keys[key].destroyed_at is None:
                    self._cluster.observe(DataInClear(f"{place} lacks {key}, and has its data"))

    def take(self, event: SimEvent) -> None:
        if isinstance(event, RecordsLost):
            for table in (self.keys, self._uses, self._ended_at):
                table.clear()
        elif isinstance(event, Committed):
            for kind, record_id, record in event.records:
                self._note(kind, record_id, record, event.revision)
            faults = (*self._secrets_in(event), *self._new_disks(event), *self._lost_files(event))
            for fault in faults:
                self._cluster.observe(fault)

    def complaints(self) -> Iterator[str]:
        """Yield the keys that nodes hold at rest without a disk."""
        for node in self._cluster.nodes.values():
            for key in () if node.is_gone else sorted(node.state.storage.keys._keys):
                if not self._has_use(node.name, key, self._replay.revision):
                    yield f"{node.name} holds {key}, and has no disk with it"

    def _note(self, kind: type[Record], record_id: str, record: Record | None, revision: int):
        if isinstance(record, TenantKey):
            self.keys[record_id] = record
            if record.server is not None:
                plaintext = self._server.keys[record.server.url][record.server.ciphertext]
                self._passphrases[record_id] = base64.b64decode(plaintext)
            elif record.secret:
                self._passphrases[record_id] = record.secret.rpartition(b"\0")[2]
        self._ended_at |= dict.fromkeys(self._uses.pop((kind, record_id), ()), revision)
        if uses := {use for use in _uses(record) if all(use)}:
            self._uses[kind, record_id] = uses

    def _places(self) -> Iterator[tuple[str, int, str]]:
        """Yield the marker and the key of each file, and of each backup's scratch file."""
        for name, node in self._cluster.nodes.items() if self._markers else ():
            for (_, file), content in node.state.storage.contents.items():
                if BLOCK in content.blocks:
                    yield f"{file} on {name}", content.blocks[BLOCK], content.key
            for domain, backup in node.state.backups.items():
                for disk, key in zip(backup.disks.values(), backup.scratch_keys, strict=True):
                    yield f"a scratch file of {domain} on {name}", disk.blocks.get(BLOCK, 0), key

    def _new_disks(self, commit: Committed) -> Iterator[KeyEvent]:
        for _, record_id, record in commit.records:
            if not isinstance(record, Vm | Volume) or record_id in self._known:
                continue
            self._known.add(record_id)
            if isinstance(record, Vm):
                keys = [record.disks.key_of(disk.name) for disk in record.spec.disks]
            else:
                keys = [] if record.salvage else [record.key]
            if self.key_of(record.tenant) and not all(keys):
                yield DataInClear(f"{record.name} is created in clear, and its tenant has a key")

    def _lost_files(self, commit: Committed) -> Iterator[KeyEvent]:
        if not (destroyed := {key.id for key in self.keys.values() if key.destroyed_at}):
            return
        replay, records = self._replay, [record for _, _, record in commit.records]
        if any(isinstance(record, TenantKey) for record in records):
            tables = (replay.vms, replay.volumes, replay.series, replay.kept.records)
            records = [record for table in tables for record in table.values()]
        for file in sorted({file for record in records for file in _files(record)}, key=repr):
            for name, node in self._cluster.nodes.items():
                if lost := destroyed & _headers(node.state.storage, file):
                    yield KeyLost(f"{min(lost)} is destroyed, and {file.name} on {name} has it")

    def _secrets_in(self, commit: Committed) -> Iterator[KeyEvent]:
        plain = (*self._passphrases.values(), *(token.encode() for token in TOKENS))
        secrets = (*plain, *map(base64.b64encode, plain))
        for item in (*(record for _, _, record in commit.records), *commit.history):
            data = pack(item)
            if isinstance(item, TenantKey) and item.secret.startswith(item.id.encode() + b"\0"):
                data = data.replace(item.secret, b"")  # The simulated encryptor has sealed that.
            if any(secret in data for secret in secrets):
                yield SecretStored(f"a {type(item).__name__} has a passphrase or token in clear")

    def _see_message(self, source: str, target: str, data: bytes) -> None:
        sender = self._cluster.replicas.get(source)
        if sender is None or sender.control_plane is None or target in self._cluster.replicas:
            return
        node = self._cluster.network.certificates.get(target, target)
        for key, passphrase in self._passphrases.items():
            if passphrase in data and not self._has_use(
                node, key, sender.control_plane.state.revision
            ):
                self._cluster.observe(KeyMisdirected(f"{target} gets {key}, and no disk with it"))

    def _has_use(self, node_name: str, key: str, revision: int) -> bool:
        """Return whether a node has had a use for a key at any time since a revision."""
        ids = (node_id for node_id, name in self._replay.names.items() if name == node_name)
        return any(
            self._ended_at.get(use, 0) > revision or any(use in u for u in self._uses.values())
            for use in ((node_id, key) for node_id in (*ids, ANY_NODE))
        )


def _headers(storage: SimulatedStorage, file: PoolFile) -> set[str]:
    """Return the keys of a file and of its backing files; an empty one for those in clear."""
    contents = (storage.contents.get((file.pool, name)) for name in storage.chain(file))
    return {"" if content is None else content.key for content in contents}


def _recorded_key(vm: Vm | None, file: PoolFile) -> str:
    chains = () if vm is None else files_of(vm.id, vm.spec, vm.disks)
    return next((vm.disks.key_of(c.disk) for c in chains if vm and file.name in c.files), "")


def _files(record: Record | None) -> Iterator[PoolFile]:
    """Yield the files whose data somebody can still ask for."""
    if isinstance(record, Deleted) and record.purge is None:
        yield from _files(item_of(record))
    elif isinstance(record, Vm) and not record.deleting:
        yield from all_files(record.id, record.spec, record.disks)
    elif isinstance(record, Volume) and not record.deleting:
        tops = () if record.salvage is None else record.salvage.tops
        yield from (PoolFile(pool=record.pool, name=name) for name in (*record.files, *tops))
    elif isinstance(record, StandbySeries) and not record.deleting:
        for copy in record.copies:
            for disk in copy.disks:
                yield PoolFile(pool=disk.pool, name=copy_file(record.id, disk.name, copy.id))


def _uses(record: Record | None) -> Iterator[Use]:
    """Yield the nodes that have or are about to get a record's disks, each with their keys."""
    if isinstance(record, Vm):
        claim, before = record.status.migration, record.disks_before
        nodes = (record.status.node, *((claim.source, claim.destination) if claim else ()))
        for state in filter(None, (record.disks, before and before.state)):
            keys = (*(disk.key for disk in state.keys), state.move.key if state.move else "")
            yield from ((node or "", key) for node in nodes for key in keys)
    elif isinstance(record, Volume) and record.vm is None:
        is_awaited = record.pool == SHARED_POOL and record.salvage and record.salvage.tops
        yield ANY_NODE if is_awaited else record.node or "", record.key
    elif isinstance(record, StandbySeries):
        disks = (*record.disks, *(disk for copy in record.copies for disk in copy.disks))
        yield from ((record.node, disk.key) for disk in disks)
    elif isinstance(record, Operation) and isinstance(record.saga, RestoreJournal):
        yield from ((record.saga.node or "", disk.key) for disk in record.saga.disks)
