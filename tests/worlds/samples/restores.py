"""Samples of the messages by which nodes report their domains after a restore."""

from __future__ import annotations

from controlplane.commands.cluster.record_copy import RecordCopy
from shared import model
from shared.journals import migration
from shared.messages import queries
from shared.messages.record_copies import RecordCopies, SealedCopy
from shared.parts.restores import UnrecordedVm
from shared.records.cloud_init import SealedSeed
from shared.records.images import Image
from shared.records.network.security_groups import SecurityGroup
from shared.records.standbys import StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.volumes import Volume
from tests.worlds.samples.history import OPERATION, VM_ID
from tests.worlds.samples.images import IMAGES
from tests.worlds.samples.library import AT, LIBRARY
from tests.worlds.samples.peers import DEPARTED
from tests.worlds.samples.recovery import MEMBER
from tests.worlds.samples.routers import ROUTING
from tests.worlds.samples.standbys import STANDBYS
from tests.worlds.samples.tpm import TPM_RECORDS
from tests.worlds.samples.vm import PORT, TERM, VM
from tests.worlds.samples.vm_groups import VM_GROUP

SURVEY = queries.Survey(
    is_updating=True,
    boot_id="boot-1",
    epoch=2,
    domains=(
        queries.Sighting(
            is_undeleted=True,
            departure=DEPARTED,
            vm_id=VM_ID,
            generation=7,
            end=migration.EndState.HELD,
            power=model.ObservedPower.PAUSED,
            departing=True,
            size=(2, 4096),
            tpm_generation=7,
            disks=(("vm-1-root.qcow2", "vm-1-root+1.qcow2"),),
        ),
    ),
    others=(queries.OtherDomain(uuid="uuid-1", power=model.ObservedPower.RUNNING),),
    record_copies={VM_ID: b"stamp"},
    marks=(TERM, 3),
)
UNRECORDED = UnrecordedVm(
    id="vm-1",
    name="web-3",
    tenant_name="acme",
    is_running=True,
    has_copy=True,
    ports=(PORT,),
    security_groups=(("web",),),
    volumes=("volume-1",),
    group_name="web",
)
_RECORDS = {type(record): record for record in (*IMAGES, *LIBRARY, *ROUTING, *TPM_RECORDS)}
RECORD_COPIES = (
    RecordCopies(
        term=TERM, copies=(SealedCopy(vm_id=VM_ID, stamp=b"stamp", key_id="key-1", data=b"sealed"),)
    ),
    RecordCopy(
        member=MEMBER,
        series=next(sample for sample in STANDBYS if isinstance(sample, StandbySeries)),
        vm=VM,
        node="kvm1",
        tenant="acme",
        volumes=(_RECORDS[Volume],),
        seeds=(_RECORDS[SealedSeed],),
        tpm=_RECORDS[TpmState],
        firmware=(_RECORDS[SavedFirmware],),
        images=(_RECORDS[Image],),
        version=VM_GROUP.current,
        security_groups=(_RECORDS[SecurityGroup],),
        as_of=(2, 918842),
        gaps=((AT, AT),),
        deleted_at=AT,
        volumes_node="kvm2",
        restore=OPERATION,
    ),
)
