"""Samples of the record and the messages about deleted VMs and volumes."""

from __future__ import annotations

from shared.messages import deleted
from shared.parts.attachments import PoolFile
from shared.parts.deletion import DeletionMark, KeptFiles, MarkState
from shared.parts.expiry import Retention
from shared.records.deleted import Deleted, KeptImage, PurgeCause
from shared.records.images import Image
from shared.records.volumes import Volume
from tests.worlds.samples.library import AT, LIBRARY
from tests.worlds.samples.vm import VM

_IMAGE = Image(id="image-1", name="base", created_at=AT, updated_at=AT)
_FILE = PoolFile(pool="fast", name="vm-1-root.qcow2")
_MARK = DeletionMark(id=VM.id, number=9, state=MarkState.DELETED)
_KEPT = KeptFiles(files=(_FILE,), needed=((_FILE,),))

DELETED = (
    Deleted(
        id=VM.id,
        tenant="acme",
        name=VM.name,
        deleted_at=AT,
        deletion=VM.deletion,
        vm=VM,
        volume=next(record for record in LIBRARY if isinstance(record, Volume)),
        node="node-1",
        number=9,
        epoch=2,
        used_bytes={"fast": 4096},
        doubted_in=3,
        retention=Retention(kept_s=60, at=AT, epoch=2),
        purge=PurgeCause.SPACE,
        is_partly_measured=True,
        lost_pools=("slow",),
    ),
    KeptImage(id=_IMAGE.id, image=_IMAGE),
    _MARK,
    deleted.ChangeMark(mark=_MARK, kept=_KEPT, domain_name=VM.id),
    deleted.MarkResult(
        refused=True, used_bytes={"fast": 4096}, missing=(_FILE,), retained=("it is in use",)
    ),
    deleted.ListMarks(),
    deleted.Marks(marks=(_MARK,), earlier_epoch=2),
    deleted.MeasurePool(pool="fast"),
    deleted.MeasuredSpace(free_bytes=4096, wanted_bytes=8192),
    deleted.ReclaimableSpace(by_pool={"fast": 4096}),
)
