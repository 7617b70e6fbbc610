"""Implements the port ``DirectCopies`` in memory.

Each file counts as one GiB without holes, which compression halves. Its blocks are spread over that
length, and each is read when the copy gets there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from copy import deepcopy
from functools import partial
from typing import NamedTuple

from agent.hypervisor.direct_copies import CopyOutdated, OnCopied
from agent.simulated.fabric import SimulatedFabric, SimulatedRelay, SimulatedRelays
from agent.simulated.images import Call
from agent.simulated.node import SimulatedNodeState
from agent.simulated.storage import PartialCopy, SimulatedStorage
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.journals.migration import CopyFigures
from shared.messages.file_orders import FetchFiles, FileCopy
from shared.messages.protocol import ForeignNode
from shared.parts.attachments import PoolFile
from shared.text.units import GIB, MIB
from shared.transport.tls import Identity, ProcessRole, parse_identity

# A checkpoint is recorded after each part of a file, or earlier on a slow link.
_PARTS = 10
_CHECKPOINT_PERIOD_S = 10.0


class _Link(NamedTuple):
    """A connection to a sender, and the network of the sender's cluster."""

    fabric: SimulatedFabric
    relay: SimulatedRelay


class SimulatedDirectCopies:
    """Both ends, for one node's agents. ``SimulatedRelays`` revokes its tokens."""

    def __init__(self, state: SimulatedNodeState, call: Call) -> None:
        self._state = state
        self._storage = state.storage
        self._fabric = state.fabric
        self._call = call
        self.lose_tokens()

    def lose_tokens(self) -> None:
        """Lose the unused tokens, as the death of the agent does."""
        for name, relay in list(self._fabric.relays.items()):
            is_open = relay.files is not None and not (relay.used or relay.ended)
            if is_open and relay.destination == self._state.address:
                del self._fabric.relays[name]

    def is_available(self) -> bool:
        return self._state.has_files_unit

    async def admit(self, name: str, peer: str | ForeignNode, files: Collection[PoolFile]) -> str:
        if not isinstance(peer, str):
            peer = _identity_of(peer)
        for file in files:
            self._storage.pool(file.pool)
        token = await SimulatedRelays(self._fabric, self._state.address).admit(name, peer)
        self._fabric.relays[name].files = frozenset(f for f in files if not self.is_in_ceph(f))
        return token

    def used_names(self, prefix: str) -> Collection[str]:
        return [
            name
            for name, relay in self._fabric.relays.items()
            if name.startswith(prefix) and (relay.used or relay.ended)
        ]

    def is_in_ceph(self, file: PoolFile) -> bool:
        return file.pool in self._storage.ceph_pools

    def can_resume(self, work: str) -> bool:
        return work in self._storage.resumable

    async def forget(self, work: str) -> None:
        self._storage.resumable.pop(work, None)

    async def flush(self, files: Collection[PoolFile]) -> bool:
        def flush() -> bool:
            storage = self._storage
            if not self.is_available() or any(f.name not in storage.pool(f.pool) for f in files):
                return False
            for file in files:
                storage.unflushed.pop((file.pool, file.name), None)
            return True

        return await self._call("flush_named_files", "", flush)

    async def fetch(self, order: FetchFiles, on_progress: OnCopied) -> None:
        if any(self.is_in_ceph(file.copy) for file in order.files):
            raise HypervisorError("a file cannot be copied directly into a Ceph pool")
        link = self._connect(order)
        try:
            copies = await self._open(order, link)
            self._report(copies, on_progress)
            for copy in copies:
                while copy.offset < GIB:
                    await self._receive(order, link, copy)
                    self._report(copies, on_progress)
                await self._call("end_fetch", copy.file.copy.name, partial(self._peer, link))
            for copy in copies:
                self._check_original(link, copy)
        finally:
            link.relay.end()

    def _connect(self, order: FetchFiles) -> _Link:
        assert order.offer is not None, "the files are on another node"
        (name, token), here = next(iter(order.offer.tokens.items())), self._state.address
        fabric, sender = self._fabric, None
        if (foreign := order.offer.foreign) is not None:
            source = parse_identity(_identity_of(foreign))
            if source.cell not in fabric.others:
                raise HypervisorUnavailable(f"{source} is unreachable")
            here = str(Identity(fabric.cell, ProcessRole.AGENT, here))
            fabric, sender = fabric.others[source.cell], source.name
        relay = fabric.relays.get(name)
        if relay is None or relay.used or (relay.token, relay.source_node) != (token, here):
            raise HypervisorUnavailable(f"{order.peer} rejects the token")
        if sender not in (None, relay.destination):
            raise HypervisorUnavailable(f"{relay.destination} is not {sender}")
        relay.dialled = order.offer.relay
        self._peer(link := _Link(fabric, relay))
        relay.used = True
        return link

    async def _open(self, order: FetchFiles, link: _Link) -> list[PartialCopy]:
        """Return the checkpoint of a copy, after creating its volumes if it has none."""
        storage, peer = self._storage, self._peer(link)
        for file in order.files:
            if file.original not in (link.relay.files or ()):
                raise HypervisorError(f"the file {file.original.name!r} was not offered")
        originals = [_identity(peer, file.original) for file in order.files]
        if (known := storage.resumable.get(order.work)) is not None:
            if [copy.file for copy in known] != list(order.files):
                raise CopyOutdated("the checkpoint is for other files")
            for copy in known:
                self._check_original(link, copy)
                if storage.contents.get(_key(copy.file)) is not copy.content or (
                    copy.content.blocks != copy.blocks
                ):
                    raise CopyOutdated(f"the partial copy {copy.file.copy.name!r} has changed")
            return known
        for file in order.files:
            await self._call("fetch_file", file.copy.name, partial(storage.begin_copy, peer, file))
        storage.resumable[order.work] = [
            PartialCopy(file, original, storage.content(*_key(file)))
            for file, original in zip(order.files, originals, strict=True)
        ]
        return storage.resumable[order.work]

    async def _receive(self, order: FetchFiles, link: _Link, copy: PartialCopy) -> None:
        """Receive, flush and record the next piece of a file."""
        ratio = 2 if order.compress else 1
        limited_s = GIB / ratio / MIB / order.mib_per_s if order.mib_per_s else 0.0
        whole_s = max(self._fabric.times.fetch_s, limited_s)
        pieces = max(_PARTS, int(whole_s / _CHECKPOINT_PERIOD_S))
        end = min(GIB, copy.offset + GIB // pieces + 1)
        await asyncio.sleep(whole_s * (end - copy.offset) / GIB)
        self._check_original(link, copy)
        peer, source, key = self._peer(link), copy.file.original, _key(copy.file)
        original = peer.content(source.pool, source.name)
        for block, value in original.blocks.items():
            if copy.offset <= block % _PARTS * GIB // _PARTS < end:
                copy.blocks[block] = copy.content.blocks[block] = value
        copy.sent_bytes += end // ratio - copy.offset // ratio
        copy.offset = end
        if end == GIB and self._storage.contents.get(key) is copy.content:
            copy.content.checkpoints = deepcopy(original.checkpoints)
            copy.content.memory = deepcopy(original.memory)
            if (source.pool, source.name) in peer.blank:
                self._storage.blank[key] = None
            if (source.pool, source.name) not in peer.partial:
                self._storage.partial.pop(key, None)

    def _check_original(self, link: _Link, copy: PartialCopy) -> None:
        original = copy.file.original
        if _identity(self._peer(link), original) != copy.original:
            raise CopyOutdated(f"volume {original.name!r} changed while it was being copied")

    def _peer(self, link: _Link) -> SimulatedStorage:
        """Return the sender's storage, while the connection lasts."""
        fabric, relay = link
        ends = (self._state.address, relay.destination)
        is_broken = relay.ended or fabric.is_cut(relay.dialled, *ends)
        if is_broken or not self._fabric.reaches(ends[0], fabric, ends[1]):
            raise HypervisorUnavailable(f"the connection to {relay.destination} failed")
        peer = fabric.nodes[relay.destination]
        if not (peer.has_files_unit and self.is_available()):
            raise HypervisorUnavailable("novacron-files.socket does not answer")
        return peer.storage

    def _report(self, copies: Sequence[PartialCopy], on_progress: OnCopied) -> None:
        done, sent = sum(copy.offset for copy in copies), sum(copy.sent_bytes for copy in copies)
        on_progress(done, len(copies) * GIB, CopyFigures(done, sent))


def _identity_of(node: ForeignNode) -> str:
    if not node.ca:
        raise HypervisorError(f"the order has no CA certificate for {node.identity}")
    return node.identity


def _identity(storage: SimulatedStorage, file: PoolFile) -> object:
    """Return what differs after each change of a file, as its inode, size and times do."""
    key, size_gib = (file.pool, file.name), storage.pool(file.pool).get(file.name)
    if size_gib is None:
        raise HypervisorError(f"the VM's node has no volume {file.name!r}")
    content = storage.content(*key)
    header = size_gib, storage.over.get(key), sorted(content.checkpoints)
    return header, dict(content.blocks), storage.starts[key]


def _key(file: FileCopy) -> tuple[str, str]:
    return file.copy.pool, file.copy.name
