"""Samples of one VM: its record, the desired state that its agent gets, and the agent's report."""

from __future__ import annotations

from datetime import timedelta

from shared import model
from shared.errors import FieldError
from shared.journals import backups as backup_work
from shared.journals import migration
from shared.messages import protocol
from shared.parts import (
    attachments,
    failed_starts,
    guest_requests,
    nic_places,
    ovn,
    restores,
)
from shared.parts.deletion import Deletion
from shared.parts.encryption.disk_keys import DiskKey
from shared.parts.expiry import Expiry, Retention
from shared.parts.firewall import NicFirewall, parse_rule
from shared.parts.live import changes
from shared.parts.live.start_order import StartOrder, StartStage
from shared.parts.membership import Probe, ProbeResult
from shared.parts.next_size import EarlierSize, NextSize, Postponed
from shared.records import cloud_init, images
from tests.worlds.samples.clouds import INSTANCE, MOVED
from tests.worlds.samples.containers import NEXT_IMAGE, PROGRAM
from tests.worlds.samples.disk_moves import DISK_MOVE, PIVOT, PIVOT_REQUEST, PIVOT_RESULT
from tests.worlds.samples.history import FIGURES, VM_ID
from tests.worlds.samples.imports import OLD_SELF
from tests.worlds.samples.library import ADOPTION, AT, PROBLEM, TRACE
from tests.worlds.samples.peers import COUNTERPART, DEPARTED, TRANSIT
from tests.worlds.samples.schedules import MARKS
from tests.worlds.samples.spec import SPEC
from tests.worlds.samples.standbys import STATUS_FIELDS
from tests.worlds.samples.tpm import DESIRED_TPM, FIRMWARE, TPM_REPORT
from tests.worlds.samples.vm_groups import CHECK, MEMBERSHIP

TERM = model.Term(2, 918842)
PORT = attachments.Port(
    network="lan",
    mac="52:54:00:00:00:01",
    bridge="br0",
    virtual_ips=("10.0.4.150",),
    leaving_ips=("10.0.4.151",),
    vlan=20,
    trunk="20,30-39",
    nat=attachments.NatFacts(subnet="10.0.4.0/24", gateway="10.0.4.1"),
    address="10.0.4.17/24",
    gateway="10.0.4.1",
    dns=("10.0.4.2",),
    guarded=True,
    drops_tags=True,
    dhcp6=True,
    ovn=ovn.OvnPort(network="network-1", port="6f1c2a3e-0b7d-5c49-9e21-3d8a4b5c6d7e", mtu=1442),
)
FILES = attachments.DiskFiles(disk="root", files=("a.qcow2", "a+1.qcow2"))
MEMORY_FILE = attachments.PoolFile(pool="fast", name="vm-a+1.memory")
RESUME = attachments.PendingResume(snapshot="snapshot-1", change=2, generation=7, obstacle="a NIC")
DISKS = attachments.DiskState(
    change=3,
    pivot=PIVOT,
    files=(FILES,),
    snapshots=(
        attachments.VmSnapshot(
            id="snapshot-1",
            name="before",
            created_at=AT,
            files=(FILES,),
            quiesced=True,
            replaced=True,
            uefi_variables=b"entries",
            schedule="schedule-1",
            memory=attachments.SnapshotMemory(
                file=MEMORY_FILE,
                node="node-k3f9q2000000000000000000bb",
                change=1,
                generation=4,
                size_mib=2048,
                stored_mib=900,
                cpu="x86-64-v2",
                hardware={"size": "2 vCPUs in 1 sockets, 2048 MiB"},
                is_outdated=True,
            ),
        ),
    ),
    discarded=(attachments.PoolFile(pool="fast", name="a+2.qcow2"),),
    rewound=2,
    misleading=1,
)
ORIGIN = attachments.DiskOrigin(disk="root", image="image-1", copied=True)
REQUEST = guest_requests.GuestRequest(
    number=3, kind=guest_requests.RequestKind.SHUTDOWN, generation=7, deadline_s=12.5
)
TARGET = protocol.MigrationTarget(
    node_name="kvm2",
    address="10.0.0.12",
    relay="10.0.0.12:8445",
    token="00" * 32,
    tls=True,
    layout=protocol.DestinationLayout(
        direct_disks=(True,),
        kernel_path="/k",
        initrd_path="/i",
        disk_paths=("/d",),
        bridges=("br0",),
        console_log_path="/c",
        seed_path="/s",
        cdrom_paths=("/cd", None),
        tls_policy="/t",
    ),
    fetched_bytes=4096,
)
OFFER = protocol.FilesOffer(relay="10.0.0.11:8445", tokens={"vm-1.8.0": "00" * 32})
NEXT_SIZE = NextSize(vcpus=4, memory_mib=8192, flavor="huge", postponed=Postponed.NO_ROOM)
LIVE_CHANGE = changes.LiveChange(
    number=3,
    operation="op-1",
    kind=changes.ChangeKind.SET_NIC,
    mac=PORT.mac,
    plugs=True,
    connects=True,
    flavor="small",
    pending=False,
)
LIVE_RESULT = changes.LiveResult(
    number=3,
    hardware=changes.LiveHardware(
        vcpus=2,
        memory_mib=1024,
        dimms=1,
        cpu_limit=1.5,
        nics=(changes.LiveNic(mac=PORT.mac, link="down", mbit_per_s=100, port=9),),
    ),
    refusal="no free port",
    code="state_conflict",
    online=changes.OnlineSize(vcpus=1, memory_mib=512),
)
VM = model.Vm(
    transit=TRANSIT,
    replicated_to=COUNTERPART,
    recovered_from=COUNTERPART,
    instance_id="vm-2",
    id=VM_ID,
    name="web-1",
    tenant="acme",
    description="The shop",
    labels={"tier": "gold"},
    created_at=AT,
    updated_at=AT + timedelta(seconds=1),
    spec=SPEC,
    domain_name="vm-k3f9q2000000000000000000aa",
    domain_uuid="6f1e0c7e-5d0b-5b8e-9d0a-6e6f76616372",
    ports=(PORT,),
    nic_places=nic_places.NicPlaces(gaps=(0,), added=(1,), ports={1: 9}),
    leaving_nics=(PORT.mac,),
    live_change=LIVE_CHANGE,
    generation_id="0b9d6c1e-52f7-5a43-8c1d-7e2f4a6b8c90",
    origins=(ORIGIN,),
    seed="seed-1",
    flavor="large",
    next_size=NEXT_SIZE,
    next_image=NEXT_IMAGE,
    disks=DISKS,
    disks_before=model.DisksBefore(
        disks=SPEC.disks,
        state=DISKS,
        refused=DISKS,
        cdroms=SPEC.cdroms,
        uefi_variables=b"entries",
        unconfirmed_top=attachments.UnconfirmedTop(file="a+1.qcow2", epoch=2),
    ),
    protected=True,
    temporary=True,
    uefi_variables=b"entries",
    uefi_restored=True,
    old_self=OLD_SELF,
    moved=MOVED,
    expiry=Expiry(
        until=AT,
        keep_s=3600,
        once=True,
        expired_at=AT,
        retention=Retention(kept_s=60, at=AT, epoch=2),
        was_running=True,
    ),
    member=MEMBERSHIP,
    cloud=INSTANCE,
    adoption=ADOPTION,
    request=REQUEST,
    request_number=3,
    scheduled=MARKS,
    deleting=True,
    deletion=Deletion(
        by="expiry",
        cause="expired",
        is_automatic=True,
        number=8,
        is_recorded=True,
        is_restored=True,
    ),
    status=model.VmStatus(
        node="node-k3f9q2000000000000000000bb",
        generation=7,
        attempt=model.Attempt(
            arrived=True,
            generation=7,
            node="node-k3f9q2000000000000000000bb",
            boot_id="boot-1",
            state=model.AttemptState.RUNNING,
            permitted_at=AT,
            alone=True,
            ran=True,
            uefi_saved=True,
            tpm_saved=True,
            ended_at=AT,
        ),
        had_tpm=True,
        growth_limits=changes.GrowthLimits(vcpus=8, memory_mib=8192),
        start_order=StartOrder(
            stage=StartStage.QUEUED, turn_since=AT, elapsed_in="b1", waits_since=AT, waits_in="b2"
        ),
        resume=RESUME,
        groups_set=((PORT.mac, 2),),
        unrecorded_nics=restores.UnrecordedVm(id=VM_ID, tenant_name="acme", ports=(PORT,)),
        program=PROGRAM,
        earlier_sizes=(EarlierSize(generation=6, size=NEXT_SIZE, has_room=True),),
        rests_on="node-k3f9q2000000000000000000bb",
        failed_on=(
            failed_starts.FailedStarts(
                node="node-1", node_name="n1", count=2, at=AT, detail="no KVM"
            ),
        ),
        power_seen=model.ObservedPower.RUNNING,
        observed_revision=41,
        answered_request=2,
        addresses=("10.0.4.17",),
        conditions=(
            model.Condition(type="Placed", status=True, reason="fits", message="on kvm1", since=AT),
        ),
        crashes=1,
        locked_since=AT,
        backup=backup_work.BackupClaim(
            source_pools=("fast",),
            firmware="tpm-1",
            operation="op-1",
            node="node-1",
            restores=True,
            uefi_variables=b"entries",
        ),
        not_before=AT,
        fault=PROBLEM,
        migration=migration.MigrationClaim(
            operation="op-k3f9q2000000000000000000cc",
            stage=migration.MigrationStage.TRANSFER,
            source="node-k3f9q2000000000000000000bb",
            source_generation=7,
            destination="node-k3f9q2000000000000000000dd",
            generation=8,
            boot_id="boot-2",
            copied=("root",),
            memory=(MEMORY_FILE,),
            rebalances=True,
            connections=4,
            auto_converge=True,
            max_downtime_ms=5000,
        ),
        kept_gib={"default": 3},
        leftovers=(
            migration.Leftover(
                node="node-k3f9q2000000000000000000ee",
                generation=5,
                disks=("root",),
                memory=(MEMORY_FILE,),
            ),
        ),
        unproven=restores.Unproven(nodes=("node-1",), why="it runs twice", generation=7),
        logs_on=("node-k3f9q2000000000000000000ff",),
        has_run=True,
        disk_change=2,
        **STATUS_FIELDS,
    ),
)
REPORT = protocol.VmReport(
    departure=DEPARTED,
    disk_keys=(DiskKey("root", "disk-key-1"),),
    uefi_bytes=7,
    uefi_final_sum=3406482302,
    vm_id=VM.id,
    generation=7,
    power=model.ObservedPower.SHUT_OFF,
    virtualization="kvm",
    permit_used=True,
    highest_used=7,
    revision=41,
    epoch=2,
    answered_request=3,
    removed=True,
    fault=PROBLEM,
    migration=protocol.MigrationReport(
        generation=8,
        role=protocol.MigrationRole.SOURCE,
        stage=migration.MigrationStage.TRANSFER,
        end=migration.EndState.MOVING,
        over=True,
        settled=True,
        target=TARGET,
        fault=PROBLEM,
        figures=FIGURES,
        files=OFFER,
    ),
    disk_change=3,
    disk_fault=PROBLEM,
    disks_went_on=True,
    merged_files=(attachments.PoolFile(pool="default", name="vm-1-root+1.qcow2"),),
    kept_gib={"default": 3},
    addresses=("10.0.4.17",),
    request_fault=PROBLEM,
    differences=(FieldError("vdc", "disk_added", "somebody has attached vdc"),),
    let_go=("data",),
    disk_files=(("vm-1-root.qcow2",),),
    uefi_variables=b"entries",
    kept_files=("volume 'vm-1-root.qcow2' in pool 'default' stays: domain 'other' has it",),
    keeps_managed=True,
    missed_moves=(DISK_MOVE,),
    pivot_request=PIVOT_REQUEST,
    pivot_result=PIVOT_RESULT,
    rebooted=True,
    powered_off=True,
    uefi_put=True,
    departed=True,
    tpm=TPM_REPORT,
    snapshot_firmware=FIRMWARE,
    probe=ProbeResult(check=CHECK, failure="no answer", is_conclusive=False),
    program=PROGRAM,
    firewall_fault="iptables has failed",
    taps_unread=True,
    memory_mib=900,
    missed_freeze=True,
    memory_unused=True,
    live_result=LIVE_RESULT,
    released_nics=(PORT.mac,),
    keeps_disks=True,
    generation_id="6f8df916-18df-4348-943c-865152a3aeae",
    tap_fault="NIC 52:54:00:00:00:01: bridge br0 is down",
)

DESIRED = protocol.Desired(
    mark=COUNTERPART,
    reads_headers=True,
    departure=COUNTERPART,
    stopped_generation=3,
    instance_id="vm-2",
    cpu="x86-64-v3",
    term=TERM,
    vm_id=VM.id,
    revision=41,
    generation=7,
    permitted=True,
    boot_id="boot-1",
    intent=protocol.Intent.RUN,
    name="web-1",
    tenant="acme",
    domain_name=VM.domain_name,
    domain_uuid=VM.domain_uuid,
    spec=SPEC,
    request=REQUEST,
    migration=protocol.MigrationOrder(
        operation="op-k3f9q2000000000000000000cc",
        memory=(MEMORY_FILE,),
        role=protocol.MigrationRole.SOURCE,
        stage=migration.MigrationStage.TRANSFER,
        generation=8,
        source_generation=7,
        boot_id="boot-2",
        peer="kvm2",
        copied=("root",),
        purge=True,
        timeout_s=450.0,
        target=TARGET,
        files=OFFER,
        rebalances=True,
        connections=4,
        auto_converge=True,
        max_downtime_ms=5000,
    ),
    has_run=True,
    ports=(PORT,),
    nic_places=VM.nic_places,
    generation_id=VM.generation_id,
    origins=(ORIGIN,),
    disks=DISKS,
    disks_change=True,
    disks_final=True,
    unconfirmed_tops=("a+1.qcow2",),
    images=(
        images.ImageOrder(
            id="image-1",
            format=images.ImageFormat.QCOW2,
            size_bytes=1,
            virtual_bytes=2,
            segments_sha256="00" * 32,
            replicas=("10.0.0.1:8444",),
        ),
    ),
    seeded=True,
    adopted=True,
    autostart=True,
    seed=cloud_init.Seed(hostname="web", user_data="#cloud-config", env={"TOKEN": "t"}),
    operation="op-k3f9q2000000000000000000cc",
    trace=TRACE,
    span="b7ad6b7169203331",
    uefi_sum=3406482302,
    uefi_bytes_max=49152,
    uefi_variables=b"entries",
    ends_at_reboot=True,
    is_job=True,
    may_merge=True,
    helper_merges=True,
    has_standby=True,
    live_change=LIVE_CHANGE,
    leaving_nics=(PORT.mac,),
    share_memory=True,
    resume=RESUME,
    keeps_disks=True,
    tpm=DESIRED_TPM,
    probe=Probe(check=CHECK, address="10.0.4.17"),
    firewalls=(
        NicFirewall(
            mac="52:54:00:00:00:01",
            inbound=(parse_rule("tcp:22@10.0.0.0/8"), parse_rule("ping@web")),
            outbound=(parse_rule("any"),),
            moved=True,
        ),
    ),
    uefi_restored=True,
)
