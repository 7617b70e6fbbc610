"""Wires up a replica's images: uploads, downloads, copies from peers, and the streams to nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct

from controlplane.commands.restored import may_lack_record
from controlplane.crypto.encryption import Encryptor
from controlplane.crypto.seeds import values_in
from controlplane.images.contents import ImageContents
from controlplane.images.files import ImageFiles
from controlplane.images.settings import ImageSettings
from controlplane.images.sources import Fetch, ImageSources
from controlplane.reconcilers.resources.image_imports import ImageImports
from controlplane.reconcilers.resources.image_sync import SyncImages
from controlplane.services.context import Execute
from controlplane.sessions.image_streams import ImageStreams
from controlplane.sessions.leader_link import PeerCall
from controlplane.sessions.peer_images import PeerImages
from controlplane.state.cluster_state import ClusterState
from controlplane.store import keys
from controlplane.telemetry.progress import ProgressBoard, ProgressFrame
from shared.records.deleted import KeptImage
from shared.records.images import Image
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload


class ReplicaImagePorts(Struct, frozen=True):
    """Connections to the outside.

    They are the files of contents, the executor that hashes and writes them off the event loop, and
    the downloads.
    """

    files: ImageFiles
    offload: Offload
    fetch: Fetch


class ImageDependencies(Struct, frozen=True):
    """The replica's other parts that images need.

    ``peers`` returns the addresses of all registered replicas; ``unreadable`` are the keys of
    records that this replica cannot decode; ``copied_seq`` returns the last entry in its copy of
    history.
    """

    replica: str
    state: ClusterState
    clock: Clock
    execute: Execute
    call: PeerCall
    progress: ProgressBoard
    peers: Callable[[], Mapping[str, str]]
    unreadable: set[str]
    copied_seq: Callable[[], int]
    encryptor: Encryptor | None


class ReplicaImages:
    def __init__(
        self, settings: ImageSettings, ports: ReplicaImagePorts, dependencies: ImageDependencies
    ) -> None:
        self._dependencies = dependencies
        self.contents = ImageContents(ports.files, ports.offload, settings)
        self.sources = ImageSources(settings, ports.fetch)
        self.streams = ImageStreams(dependencies.state, self.contents)
        self._sync = SyncImages(
            dependencies.replica,
            dependencies.state,
            self.contents,
            ImageImports(
                dependencies.replica,
                self.contents,
                self.sources,
                dependencies.execute,
                dependencies.clock,
                settings.import_limit_s,
                self._note_progress,
                lambda image: values_in(dependencies.state, dependencies.encryptor, image.login),
            ),
            PeerImages(dependencies.peers, dependencies.call),
            dependencies.execute,
            self._is_gone,
        )

    async def run(self) -> None:
        """Keep this replica's images complete, until cancelled."""
        await self._sync.run()

    def progress(self) -> tuple[ProgressFrame, ...]:
        """Return the progress of the imports on this replica."""
        state = self._dependencies.state
        mine = {
            operation_id
            for image_id in state.unready_image_ids()
            if state.images[image_id].record.importer == self._dependencies.replica
            for operation_id in state.operation_ids_on(image_id)
        }
        return tuple(
            frame for frame in self._dependencies.progress.all() if frame.operation in mine
        )

    def _note_progress(self, image_id: str, received_bytes: int, size_bytes: int) -> None:
        for operation_id in self._dependencies.state.operation_ids_on(image_id):
            self._dependencies.progress.put(
                operation_id,
                round(100.0 * received_bytes / size_bytes, 1) if size_bytes else 0.0,
                bytes_done=received_bytes,
                bytes_total=size_bytes or None,
            )

    def _is_gone(self, image_id: str) -> bool:
        """Return whether an image without a record was deleted, so that its content may be deleted.

        The content stays where etcd may have lost the record: in an etcd that started empty, whose
        history is behind the copied one; and if it was created between a backup and its restore.
        """
        state = self._dependencies.state
        cluster = state.cluster()
        unreadable = self._dependencies.unreadable
        if any(keys.key_of(kind, image_id) in unreadable for kind in (Image, KeptImage)):
            return False
        if cluster is None or state.find(KeptImage, image_id) is not None:
            return False
        if not 0 < self._dependencies.copied_seq() <= state.last_seq:
            return False
        return not may_lack_record(cluster, image_id)
