"""Tables of what may move, when an original may run, and which artifacts are deleted."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.features.cloud_moves import rules
from controlplane.features.cloud_moves.sagas.departure import last_lines
from controlplane.features.clouds.artifacts import is_needed, stray_artifacts
from shared.journals.cloud_moves import Moved
from shared.model import DiskSpec, Operation, Power, Vm, VmSpec, VmStatus
from shared.parts.attachments import DiskKey
from shared.parts.cloud_instance import InstanceState as State
from shared.providers.port import Instance, Resource, ResourceType
from shared.records.clouds import Artifact, ArtifactKind
from tests.worlds.samples import vm as sample
from tests.worlds.samples.clouds import AT, CLOUD, INSTANCE

AWS = replace(CLOUD, unconfirmed=(), artifacts=())
NOVA = replace(AWS, url="openstack://keystone/v3")
UNCONFIRMED = CLOUD.unconfirmed
THERE = UNCONFIRMED[0].holding.id
IMAGE = Artifact(kind=ArtifactKind.IMAGE, id="ami-9", tag="cluster-1/op-1", vm=THERE)
SNAPSHOT = replace(IMAGE, kind=ArtifactKind.SNAPSHOT, id="snap-9")
OPERATION = Operation(
    id="op-1", kind="k", target="t", by="u", created_at=AT, updated_at=AT, deadline_at=AT
)
MOVED = Moved(cloud=AWS.id, cloud_name=AWS.name, vm=THERE, tag=f"cluster-1/{THERE}", name="web")
PLAIN = Vm(
    id="vm-1",
    name="web",
    created_at=AT,
    updated_at=AT,
    domain_name="d",
    domain_uuid="u",
    spec=VmSpec(vcpus=1, memory_mib=256, disks=(DiskSpec(name="root", size_gib=1),)),
    status=VmStatus(has_run=True),
)


class Records:
    def __init__(self, *records):
        self._records = {(type(record), record.id): record for record in records}

    def find(self, kind, record_id):
        return self._records.get((kind, record_id))


def there(state, instance_id="i-1"):
    return replace(PLAIN, id=THERE, cloud=replace(INSTANCE, id=instance_id, state=state))


def listed(state):
    return Instance(id="i-1", state=state, type="t", vcpus=1, memory_mib=1, image=IMAGE.id)


@pytest.mark.parametrize(
    ("cloud", "artifact", "records", "instances", "stays"),
    [
        (AWS, IMAGE, (), (), False),
        (AWS, SNAPSHOT, (), (), False),
        (AWS, SNAPSHOT, (OPERATION,), (), True),
        (AWS, replace(IMAGE, kind=ArtifactKind.UNKNOWN), (), (), True),
        (replace(AWS, artifacts=(IMAGE,)), SNAPSHOT, (), (), True),
        (replace(AWS, artifacts=(replace(IMAGE, tag="cluster-1/op-2"),)), SNAPSHOT, (), (), False),
        (replace(AWS, unconfirmed=UNCONFIRMED), IMAGE, (), (), True),
        (AWS, IMAGE, (there(State.PENDING),), (), True),
        (AWS, IMAGE, (there(State.RUNNING),), (listed(State.RUNNING),), False),
        (AWS, IMAGE, (), (listed(State.PENDING),), True),
        (NOVA, IMAGE, (there(State.STOPPED),), (), True),
        (NOVA, IMAGE, (there(State.TERMINATING),), (), True),
        (NOVA, IMAGE, (), (listed(State.RUNNING),), True),
        (NOVA, IMAGE, (there(State.GONE),), (), False),
    ],
)
def test_an_artifact_stays_while_anything_may_use_it(cloud, artifact, records, instances, stays):
    assert is_needed(Records(*records), cloud, artifact, instances) is stays


@pytest.mark.parametrize(
    ("cloud", "tag", "records", "instances", "is_stray"),
    [
        (AWS, IMAGE.tag, (), (), True),
        (AWS, IMAGE.tag, (), (listed(State.RUNNING),), True),
        (AWS, IMAGE.tag, (OPERATION,), (), False),
        (replace(AWS, artifacts=(IMAGE,)), IMAGE.tag, (), (), False),
        (AWS, "cluster-2/op-1", (), (), False),
        (AWS, "cluster-1/vm-1", (), (), False),
        (NOVA, IMAGE.tag, (), (listed(State.RUNNING),), False),
    ],
)
def test_a_tagged_artifact_without_a_record_is_stray(cloud, tag, records, instances, is_stray):
    item = Resource(kind=ResourceType.SNAPSHOT, id=IMAGE.id, tag=tag)

    found = stray_artifacts(Records(*records), cloud, "cluster-1/", instances, [item])

    assert [orphan.id for orphan in found] == [IMAGE.id] * is_stray


@pytest.mark.parametrize(
    ("records", "is_gone", "proves_gone", "stopped_instance_suffices"),
    [
        ((AWS,), True, True, True),
        ((AWS,), False, False, True),
        ((), True, False, False),
        ((replace(AWS, unconfirmed=UNCONFIRMED),), True, False, False),
        ((AWS, there(State.GONE)), False, True, True),
        ((AWS, there(State.GONE, instance_id="")), False, False, False),
        ((AWS, there(State.STOPPED)), False, False, True),
        ((AWS, there(State.ERROR)), True, False, True),
    ],
)
def test_only_a_proof_frees_an_original(records, is_gone, proves_gone, stopped_instance_suffices):
    known, moved = Records(*records), replace(MOVED, is_gone=is_gone)

    assert rules.is_proven_gone(known, moved) is proves_gone
    assert (not rules.why_unproven(known, moved, [])) is proves_gone
    seen = [listed(State.STOPPED)]
    assert (not rules.why_unproven(known, moved, seen)) is stopped_instance_suffices


@pytest.mark.parametrize(
    "field", ["old_self", "transit", "replicated_to", "adoption", "member", "expiry", "moved"]
)
def test_a_vm_that_something_else_could_start_or_delete_stays(field):
    tied = replace(PLAIN, **{field: getattr(sample.VM, field)})

    assert not list(rules.departure_faults(PLAIN))
    assert list(rules.departure_faults(tied))


def test_a_paused_vm_stays():
    paused = replace(PLAIN, spec=replace(PLAIN.spec, power=Power.PAUSED))

    assert ["resume it" in fault.message for fault in rules.departure_faults(paused)] == [True]


def test_all_that_a_guest_would_miss_is_named_at_once():
    def causes(vm, **allowed):
        return [fault.message.split(",")[0] for fault in rules.guest_faults(vm, **allowed)]

    assert causes(PLAIN, allow_clear=False) == []
    assert causes(sample.VM, allow_clear=True) == [
        "it is a container VM",
        "it has Secure Boot",
        "it has a TPM",
        "it has passed-through devices",
    ]
    keys = (DiskKey(disk="root", key="tenant-key-1"),)
    encrypted = replace(PLAIN, disks=replace(PLAIN.disks, keys=keys))
    assert causes(encrypted, allow_clear=True) == []
    assert "encrypted disks (root)" in causes(encrypted, allow_clear=False)[0]


def test_a_serial_log_cannot_steer_a_terminal():
    log = "\x1b[0;32m  OK  \x1b[0m up\r\n\n\x1b]0;title\x07" + "x" * 500

    assert last_lines("early\n" * 50 + log)[-2:] == ["  OK   up", "]0;title" + "x" * 192]
    assert len(last_lines("early\n" * 50)) == 20
