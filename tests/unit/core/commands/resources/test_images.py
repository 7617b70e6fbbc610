"""Tests an image's record: its unique name, when it becomes usable, and its deletion."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.images import (
    DeleteImage,
    FailImage,
    ProtectImage,
    ReassignImport,
    ReleaseImage,
)
from controlplane.reconcilers.resources.image_tasks import ImageTask, next_image_task
from shared.derived.problems import problem
from shared.errors import (
    ChecksumMismatch,
    InUse,
    NameTaken,
    NotFound,
    StateConflict,
    UpgradeUnfinished,
)
from shared.model import OperationState
from shared.parts.attachments import DiskOrigin
from shared.records.cluster import Cluster
from shared.records.images import Image, ImageState
from tests.worlds.commands.images import SEGMENTS, WHOLE, Library
from tests.worlds.core.world import BORN, CELL, LEADER, USER

FAULT = problem("source_failed", "it answers 404")


def test_an_upload_ends_once_it_can_be_used() -> None:
    library = Library()
    operation_id = library.register()
    assert library.record().state is ImageState.WAITING
    early = library.refused(ReleaseImage(image_id=library.record().id, by=LEADER))
    assert isinstance(early, StateConflict)
    assert library.apply(library.content()) == operation_id
    image = library.record()
    assert (image.state, image.replicas, image.sha256) == (ImageState.IMPORTING, ("r1",), WHOLE)
    library.note("r3")
    library.note("r2")
    assert library.record().replicas == ("r1", "r2", "r3")
    library.release()
    assert library.record().state is ImageState.READY
    assert library.ended(operation_id).state is OperationState.SUCCEEDED
    assert library.state.unready_image_ids() == []


def test_only_one_content_is_taken_and_only_the_right_one() -> None:
    library = Library()
    library.register(source="https://example.org/a", sha256="cc" * 32)
    assert isinstance(library.refused(library.content()), ChecksumMismatch)
    library = Library()
    library.register()
    library.apply(library.content())
    assert isinstance(library.refused(library.content("r2")), StateConflict)


def test_an_import_that_failed_makes_room_for_the_next() -> None:
    library = Library()
    operation_id = library.register(source="https://example.org/a")
    failed = library.record()
    late = library.refused(FailImage(image_id=failed.id, importer="r2", fault=FAULT))
    assert isinstance(late, StateConflict)
    library.apply(FailImage(image_id=failed.id, importer="r1", fault=FAULT))
    assert library.ended(operation_id).error == FAULT
    assert library.record().fault == FAULT
    library.register()
    assert library.record().id != failed.id
    with pytest.raises(NameTaken):
        library.register()


def test_image_import_is_reassigned_to_another_replica_once() -> None:
    library = Library()
    library.register(source="https://example.org/a")
    command = ReassignImport(image_id=library.record().id, before="r1", importer="r2")
    library.apply(command)
    assert library.record().importer == "r2"
    assert isinstance(library.refused(command), StateConflict)


def test_a_content_that_is_lost_everywhere_may_come_back() -> None:
    library = Library()
    library.ready()
    library.note("r1", is_here=False)
    image = library.record()
    assert (image.state, image.replicas) == (ImageState.FAILED, ())
    assert image.fault is not None
    assert image.fault.code == "content_lost"
    with pytest.raises(NameTaken):
        library.register()  # its VMs still name it
    library.note("r1")
    library.release()
    assert (library.record().state, library.record().fault) == (ImageState.READY, None)


def test_deleting_a_used_or_protected_image_is_refused() -> None:
    library = Library()
    image_id = library.ready()
    vm_id, _ = library.create()
    vm = library.vm(vm_id)
    origin = DiskOrigin(disk="root", image=image_id)
    library.state.put(replace(vm, origins=(origin,)), library.state.revision)
    delete = DeleteImage(image_id=image_id, by=USER)
    refused = library.refused(delete)
    assert isinstance(refused, InUse)
    assert "web-1" in str(refused)
    library.state.remove(type(vm), vm_id)
    library.apply(ProtectImage(image_id=image_id, protected=True, by=USER))
    assert isinstance(library.refused(delete), StateConflict)
    library.apply(ProtectImage(image_id=image_id, protected=False, by=USER))
    assert library.apply(delete) == image_id
    assert isinstance(library.refused(delete), NotFound)


def test_a_deletion_ends_what_was_under_way() -> None:
    library = Library()
    operation_id = library.register()
    library.apply(DeleteImage(image_id=library.record().id, by=USER))
    assert library.ended(operation_id).state is OperationState.CANCELLED
    assert "image.deleted" in library.events()


def test_no_image_before_the_upgrade_is_finalized() -> None:
    library = Library()
    cluster = Cluster(id="cluster-1", cell=CELL, schema_level=1, created_at=BORN)
    library.state.put(cluster, 1)
    with pytest.raises(UpgradeUnfinished):
        library.register()


IMAGE = Image(
    id="image-1",
    name="debian",
    created_at=BORN,
    updated_at=BORN,
    state=ImageState.READY,
    segments_sha256=SEGMENTS,
    replicas=("r1", "r2"),
)
COMING = Image(
    id="image-1",
    name="debian",
    created_at=BORN,
    updated_at=BORN,
    state=ImageState.IMPORTING,
    source="https://example.org/a",
    importer="r1",
)


@pytest.mark.parametrize(
    ("image", "replica", "held", "duty"),
    [
        (IMAGE, "r1", SEGMENTS, None),
        (IMAGE, "r1", None, ImageTask.REPORT_ABSENT),
        (IMAGE, "r1", "other", ImageTask.CLEAR),
        (IMAGE, "r3", SEGMENTS, ImageTask.REPORT_PRESENT),
        (IMAGE, "r3", None, ImageTask.COPY),
        (COMING, "r1", None, ImageTask.IMPORT),
        (COMING, "r1", SEGMENTS, ImageTask.IMPORT),
        (COMING, "r2", None, None),
        (COMING, "r2", SEGMENTS, ImageTask.CLEAR),
    ],
)
def test_a_replicas_duty_follows_from_record_and_disk(
    image: Image, replica: str, held: str | None, duty: ImageTask | None
) -> None:
    assert next_image_task(image, replica, held) is duty
