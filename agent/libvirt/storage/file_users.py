"""Finds everything on this node that needs a file: domains, their snapshots, overlays of it.

Other tools refer to files in different ways: by pool and volume, through links, by a shared
directory. All names are resolved, through libvirt and on the node, before they are compared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.definitions import ceph_chains
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage.domain_scan import DomainTexts, LibvirtDomainTexts
from agent.libvirt.storage.file_claims import (
    Claim,
    FileOnNode,
    KeepReason,
    Uncertainty,
    is_out_of_sight,
    judge,
)
from agent.libvirt.storage.file_paths import FilePlaces, ResolvedFile, loop_device_of
from agent.libvirt.storage.file_sizes import FileSize, size_of_volume
from agent.libvirt.storage.layers import Layer, PoolPlace, layer_of, list_pools, read_layers
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.xml.domain import parse_xml
from agent.libvirt.xml.domain_files import FileName, FileUse, files_of_domain
from agent.libvirt.xml.foreign import OtherUse
from shared.errors import HypervisorError, HypervisorUnavailable, PoolAtWork, PoolSilent
from shared.parts.attachments import PoolFile
from shared.runtime.ids import looks_like_id
from shared.runtime.timeouts import TIMEOUT_FACTOR

# No real backing chain is this long; a chain with a loop ends here too.
_CHAIN_MAX = 64
# libvirt reads even a pool with many volumes within a second.
POOL_LIMIT_S = 5.0 * TIMEOUT_FACTOR
# A definition in the middle of a change is stable again within milliseconds.
_ATTEMPTS_MAX = 5


class DomainFiles(Struct, frozen=True, kw_only=True):
    """The files that a domain names; None if libvirt does not tell, or not in time.

    It is then taken to use at least those that it named ``earlier``.
    """

    name: str
    files: Mapping[FileName, FileUse] | None
    earlier: Mapping[FileName, FileUse] = {}


class NodeFiles(Struct, frozen=True, kw_only=True):
    """The node's files as libvirt reports them. For the ``whole`` pools the list of files is
    complete. The ``unread`` pools have failed, or not answered in time.
    """

    domains: tuple[DomainFiles, ...]
    pools: Mapping[str, PoolPlace]
    layers: Mapping[str, Layer]
    whole: frozenset[str] = frozenset()
    unread: tuple[str, ...] = ()


class FileUsers:
    def __init__(self, link: LibvirtLink, pools: LibvirtPools, settings: LibvirtSettings) -> None:
        self._pools = pools
        self._settings = settings
        self._domains = LibvirtDomainTexts(link)
        self._places = FilePlaces()
        # The last answers, which stand in for a missing one: the files of foreign domains by UUID,
        # libvirt's pools, and each pool's overlays of files in other directories.
        self._named: dict[str, Mapping[FileName, FileUse]] = {}
        self._listed: dict[str, PoolPlace] = {}
        self._overlays: dict[str, dict[str, Layer]] = {}

    async def find(
        self, files: Collection[PoolFile], vm_id: str, *, all_pools: bool
    ) -> dict[PoolFile, KeepReason]:
        """Return why files stay that ``vm_id`` no longer needs; raises the same as ``read``.

        The domains are read again at the end: a caller that deletes a file right after that leaves
        other tools the least time to start using it.
        """
        in_ceph = await self._find_in_ceph(files, vm_id)
        files = [file for file in files if file.pool not in self._pools.ceph]
        if not files:
            return in_ceph
        domains = await self.domains(vm_id)
        for _ in range(_ATTEMPTS_MAX):
            node = await self.read(domains, {file.pool for file in files}, all_pools=all_pools)
            keep_reasons = await self.judge(files, node)
            before, domains = domains, await self.domains(vm_id)
            if domains == before:
                return keep_reasons | in_ceph
        raise PoolAtWork("the disks of this node's domains keep changing")

    async def _find_in_ceph(
        self, files: Collection[PoolFile], vm_id: str
    ) -> dict[PoolFile, KeepReason]:
        """Ceph itself refuses to delete a volume that is open on any other node."""
        pools = [
            pool
            for name, pool in self._pools.ceph.items()
            if any(file.pool == name for file in files)
        ]
        users: dict[PoolFile, str] = {}
        for domain in await self._domains.read() if pools else ():
            root = parse_xml(domain.texts[0]) if domain.texts else None
            if root is not None and not _is_left_out(domain, vm_id):
                users |= {file: domain.name for chain in ceph_chains(root) for file in chain}
        found: dict[PoolFile, KeepReason] = {}
        for pool in pools:
            found |= await pool.keep_reasons(
                [file for file in files if file.pool == pool.name], users
            )
        return found

    async def shared(
        self,
    ) -> tuple[tuple[DomainTexts, ...], dict[FileName, tuple[OtherUse, ...]]]:
        """Return the XML of each domain, and all other uses of the files that domains name."""
        texts = await self._domains.read()
        domains = self._files_of(texts, "")
        node = await self.read(domains)
        claims, _ = await self._claims(node)
        names = {name for domain in domains for name in domain.files or ()}
        paths = {name: path for name in names if (path := _path_of(name, node.pools))}
        places = await self._places.find({claim.path for claim in claims} | {*paths.values()})
        uses: dict[object, dict[OtherUse, None]] = {}
        for claim in claims:
            if claim.is_disk and (claim.domain or claim.over is not None):
                uses.setdefault(places[claim.path].identity, {})[_other_use(claim)] = None
        found = {name: uses.get(places[path].identity) for name, path in paths.items()}
        return texts, {name: tuple(use) for name, use in found.items() if use}

    async def domains(self, vm_id: str = "") -> tuple[DomainFiles, ...]:
        """Return the files of all domains except that of ``vm_id``."""
        return self._files_of(await self._domains.read(), vm_id)

    def _files_of(self, domains: Collection[DomainTexts], vm_id: str) -> tuple[DomainFiles, ...]:
        found = []
        self._named = {d.uuid: self._named[d.uuid] for d in domains if d.uuid in self._named}
        for domain in (d for d in domains if not _is_left_out(d, vm_id)):
            is_ours = _is_made_by_us(domain)
            texts = domain.texts and (domain.texts[:1] if is_ours else domain.texts)
            files = None if texts is None else files_of_domain(texts)
            if files is not None and not is_ours:
                self._named[domain.uuid] = files
            earlier = self._named.get(domain.uuid, {}) if files is None else {}
            found.append(DomainFiles(name=domain.name, files=files, earlier=earlier))
        return tuple(found)

    async def read(
        self,
        domains: tuple[DomainFiles, ...],
        needed: Collection[str] = (),
        *,
        all_pools: bool = False,
    ) -> NodeFiles:
        """Return the node's files from libvirt.

        Raises PoolAtWork while libvirt works in a ``needed`` pool, and HypervisorError if it cannot
        read one. With ``all_pools``, all of the node's own pools are needed, and all must answer.
        """
        own = self._pools.offered
        # Without ``all_pools``, a pool that does not answer is skipped.
        limit_s = None if all_pools else POOL_LIMIT_S
        try:
            async with asyncio.timeout(limit_s):
                pools = self._listed = await self._pools.ask_all(list_pools)
            doubtful = set[str]()
        except (TimeoutError, PoolSilent):
            if all_pools:
                raise
            # A scan would start a foreign pool that somebody has stopped since.
            doubtful = self._listed.keys() - {*own, *needed}
            pools = self._listed | {
                name: PoolPlace(name=name, directory=str(directory), is_active=True)
                for name in own
                if (directory := self._pools.directory_of(name)) is not None
            }
        active = {name for name, pool in pools.items() if pool.is_active and pool.directory}
        layers, whole, unread = dict[str, Layer](), list[str](), sorted(active & doubtful)
        for name in sorted({*active, *own, *needed} - doubtful):
            try:
                async with asyncio.timeout(None if name in needed else limit_s):
                    found, is_whole = await self._scan(name, wait=all_pools or name in needed)
            except PoolAtWork:
                raise
            except (TimeoutError, HypervisorError) as error:
                may_pass = isinstance(error, HypervisorUnavailable)
                if name in needed or (all_pools and (name in own or may_pass)):
                    raise
                unread.append(name)
                continue
            layers |= found
            self._overlays[name] = {
                path: layer
                for path, layer in found.items()
                if layer.below and Path(layer.below).parent != Path(path).parent
            }
            if is_whole:
                whole.append(name)
        for name in unread:
            layers |= self._overlays.get(name, {})
        return NodeFiles(
            domains=domains,
            pools=pools,
            layers=layers,
            whole=frozenset(whole),
            unread=tuple(unread),
        )

    async def judge(self, files: Iterable[PoolFile], node: NodeFiles) -> dict[PoolFile, KeepReason]:
        """Return why files stay; unused and missing ones are left out."""
        paths = {file: await self._path(file) for file in files}
        paths = {file: path for file, path in paths.items() if path in node.layers}
        claims, uncertainties = await self._claims(node)
        parents = {str(parent) for path in paths.values() for parent in Path(path).parents}
        wanted = {claim.path for claim in claims} | parents | set(paths.values())
        places = await self._places.find(wanted)
        real = {
            str(parent) for path in paths.values() for parent in Path(places[path].path).parents
        }
        places |= await self._places.find(real - places.keys())
        on_node = [_on_node(file, path, places) for file, path in paths.items()]
        on_node = [await self._with_sizes(each, claims, places) for each in on_node]
        return judge(on_node, claims, places, uncertainties)

    async def _with_sizes(
        self, file: FileOnNode, claims: Iterable[Claim], places: Mapping[str, ResolvedFile]
    ) -> FileOnNode:
        """Let libvirt compare a file's size with files that the agent may not read."""
        unseen = {
            claim.path: claim.domain
            for claim in claims
            if claim.domain and is_out_of_sight(claim, places[claim.path], file.place)
        }
        if not unseen:
            return file
        try:
            before = await self._size(file.file)
            sizes = await self._domains.sizes(frozenset(unseen.values()))
            after = await self._size(file.file)
        except HypervisorUnavailable:
            raise
        except HypervisorError:
            return file
        same_size = {
            path: sizes[domain][path].may_be(before, after)
            for path, domain in unseen.items()
            if path in sizes.get(domain, ())
        }
        return replace(file, same_size=same_size)

    async def _size(self, file: PoolFile) -> FileSize:
        return await self._pools.call(
            file.pool, lambda connection: size_of_volume(connection, file.pool, file.name)
        )

    async def _scan(self, pool: str, *, wait: bool) -> tuple[dict[str, Layer], bool]:
        """Return a pool's volumes, and whether the list is complete.

        For a pool that libvirt is working in, it returns the last known volumes unless ``wait`` is
        set.
        """
        if pool == self._settings.image_pool:
            # Only the agent writes to this pool, and each write takes long. Copies have no backing
            # file, even if an image's header names one.
            copies = await self._layers(pool, refresh=False)
            return {path: replace(copy, below="") for path, copy in copies.items()}, True
        is_own = pool in self._pools.offered
        try:
            return await self._layers(pool, refresh=is_own), is_own
        except PoolAtWork:
            if wait:
                raise
            return await self._layers(pool, refresh=False), False

    async def _layers(self, pool: str, *, refresh: bool) -> dict[str, Layer]:
        return await self._pools.call(
            pool, lambda connection: read_layers(connection, pool, refresh=refresh)
        )

    async def _path(self, file: PoolFile) -> str:
        return str(await self._pools.target(file.pool) / file.name)

    async def _claims(self, node: NodeFiles) -> tuple[list[Claim], list[Uncertainty]]:
        """Return which files are needed by what, and what could not be determined."""
        claims, uncertainties = (
            list(_claims_of_volumes(node.layers)),
            list(_pool_uncertainties(node)),
        )
        # Files whose headers libvirt has not read, with a description of what uses them.
        unread = {
            layer.below: _by_volume(layer)
            for layer in node.layers.values()
            if layer.below and not layer.below_is_raw
        }
        for domain in node.domains:
            if domain.files is None:
                reason = f"domain {domain.name!r} does not respond, so its files are unknown"
                uncertainties.append(Uncertainty(reason=reason, volume=None))
            for name, use in (domain.files or domain.earlier).items():
                path = _path_of(name, node.pools)
                if path is None and use.is_disk:
                    reason = (
                        f"domain {domain.name!r} uses volume {name.volume!r} of pool "
                        f"{name.pool!r}, which is not on this node"
                    )
                    uncertainties.append(Uncertainty(reason=reason, volume=name.volume))
                if path:
                    by = f"domain {domain.name!r} uses it"
                    claims.append(Claim(path=path, by=by, is_disk=use.is_disk, domain=domain.name))
                if path and use.may_have_backing_file:
                    unread[path] = f"{path} of domain {domain.name!r}"
        more, unknown = await self._read_headers(unread, node)
        return claims + more, uncertainties + unknown

    async def _read_headers(
        self, unread: dict[str, str], node: NodeFiles
    ) -> tuple[list[Claim], list[Uncertainty]]:
        """Follow backing files outside all pools; ``unread`` describes what uses each file."""
        claims, uncertainties, seen = list[Claim](), list[Uncertainty](), set[str]()
        for _ in range(_CHAIN_MAX):
            places = await self._places.find(unread)
            left = {
                path: what
                for path, what in unread.items()
                if path not in seen and not _is_reported(path, places[path], node)
            }
            if not left:
                break
            seen |= left.keys()
            below = await self._places.backing_files(left)
            uncertainties += [
                Uncertainty(
                    reason=f"{what} may be an overlay of it: that file is in no storage pool "
                    f"(virsh {_advice(str(Path(path).parent), node)})",
                    # As a disk that has left NovaCron with its VM, and was moved since.
                    pool=self._settings.image_pool,
                )
                for path, what in left.items()
                if below[path] is None
            ]
            unread = {deeper: left[path] for path, deeper in below.items() if deeper}
            claims += [
                Claim(path=path, by=f"{what} is an overlay of it") for path, what in unread.items()
            ]
        return claims, uncertainties


def _other_use(claim: Claim) -> OtherUse:
    if claim.over is None:
        return OtherUse(claim.domain, f"is also a disk of {claim.domain!r}")
    return OtherUse("", f"is the backing file of {claim.over.name}")


def _is_made_by_us(domain: DomainTexts) -> bool:
    """Return whether a domain is that of a VM: then the records name its files.

    A domain that was released has its VM's id as its name, but no mark any more.
    """
    return looks_like_id(domain.name) and domain.vm_id == domain.name


def _is_left_out(domain: DomainTexts, vm_id: str) -> bool:
    """Return whether a domain's definition does not count as a use of files.

    NovaCron rewrites the definition of its own domains at each start.
    """
    answers = domain.runs and domain.texts is not None
    return (bool(vm_id) and domain.vm_id == vm_id) or (_is_made_by_us(domain) and not answers)


def _path_of(name: FileName, pools: Mapping[str, PoolPlace]) -> str | None:
    """Return a file's path; empty if it is no file, None for a pool that does not exist here."""
    if name.path:
        return name.path
    pool = pools.get(name.pool)
    if pool is None:
        return None
    return pool.path(name.volume) if pool.directory else ""


def _is_reported(path: str, place: ResolvedFile, node: NodeFiles) -> bool:
    """Return whether libvirt has reported a file's backing file, or that the file is missing."""
    if layer_of(node.layers, path, place.path) is not None:
        return True
    active = (pool for pool in node.pools.values() if pool.is_active)
    directories = {pool.directory for pool in active if pool.name in node.whole}
    return place.missing and str(Path(path).parent) in directories


def _advice(directory: str, node: NodeFiles) -> str:
    """Return the virsh command that makes libvirt read a directory's files."""
    for pool in node.pools.values():
        if pool.directory == directory:
            return f"pool-refresh {pool.name}" if pool.is_active else f"pool-start {pool.name}"
    return f"pool-create-as NAME dir --target {directory}"


def _claims_of_volumes(layers: Mapping[str, Layer]) -> Iterator[Claim]:
    for layer in layers.values():
        if layer.below:
            by = f"{_by_volume(layer)} is an overlay of it"
            over = PoolFile(pool=layer.pool, name=layer.name)
            yield Claim(path=layer.below, by=by, over=over)


def _by_volume(layer: Layer) -> str:
    return f"volume {layer.name!r} in pool {layer.pool!r}"


def _pool_uncertainties(node: NodeFiles) -> Iterator[Uncertainty]:
    for pool in node.unread:
        yield Uncertainty(reason=f"pool {pool!r} cannot be read, and may have an overlay of it")
    for layer in node.layers.values():
        if not layer.is_readable:
            yield Uncertainty(
                reason=f"pool {layer.pool!r} has a file whose name is not UTF-8 and that may "
                "need it"
            )


def _on_node(file: PoolFile, path: str, places: Mapping[str, ResolvedFile]) -> FileOnNode:
    place = places[path]
    parents = {str(each) for each in (*Path(path).parents, *Path(place.path).parents)}
    return FileOnNode(
        file=file,
        path=path,
        place=place,
        parents=tuple(places[parent] for parent in sorted(parents)),
        loop_device=loop_device_of(place),
    )
