"""One sample of every record and message, with every field set to something other than its default.

``python -m tests.worlds.samples.records`` writes their bytes to ``tests/data/samples/``, into the
folder of this tree's version. A release's folder stays for good, and every later release must read
it.
"""

from __future__ import annotations

import shutil
from datetime import timedelta
from pathlib import Path

from msgspec import Struct
from msgspec.structs import fields

from controlplane.commands.preconditions import Expected, RequestKey
from controlplane.commands.transaction import Author
from controlplane.commands.vm.vms import CreateVm
from controlplane.ports.faults import FaultReport, SeenFault
from controlplane.sessions import peer_messages
from controlplane.telemetry.progress import Progress, ProgressFrame
from controlplane.telemetry.quarter_hours import QuarterTotal
from controlplane.telemetry.windows import Rates, Series
from shared import model
from shared.errors import FieldError
from shared.journals import backups as backup_work
from shared.journals import migration
from shared.messages import protocol
from shared.messages.samples import Sample
from shared.parts import (
    attachments,
    failed_starts,
    guest_requests,
    guests,
    inventory,
    nic_places,
    ovn,
    restores,
    spec_parts,
)
from shared.parts.next_size import EarlierSize, NextSize, Postponed
from shared.records import backups, cloud_init, coordination, images
from shared.records.idempotency import IdempotencyRecord
from shared.runtime.codec import pack
from shared.version import VERSION
from tests.source_tree import ROOT
from tests.worlds.samples.backups import BACKUPS
from tests.worlds.samples.consoles import CONSOLES
from tests.worlds.samples.disk_moves import DISK_MOVE
from tests.worlds.samples.history import FIGURES, HISTORY, VM_ID
from tests.worlds.samples.images import IMAGES
from tests.worlds.samples.imports import OLD_SELF
from tests.worlds.samples.library import (
    ADOPTION,
    AT,
    CLUSTER,
    FAULTS,
    LIBRARY,
    NODE_FIELDS,
    PROBLEM,
    TRACE,
)
from tests.worlds.samples.restores import SURVEY
from tests.worlds.samples.spec import SPEC
from tests.worlds.samples.standbys import STATUS_FIELDS

TERM = model.Term(2, 918842)
PORT = attachments.Port(
    network="lan",
    mac="52:54:00:00:00:01",
    bridge="br0",
    vlan=20,
    nat=attachments.NatFacts(subnet="10.0.4.0/24", gateway="10.0.4.1"),
    address="10.0.4.17/24",
    gateway="10.0.4.1",
    dns=("10.0.4.2",),
    guarded=True,
    dhcp6=True,
    ovn=ovn.OvnPort(network="network-1", port="6f1c2a3e-0b7d-5c49-9e21-3d8a4b5c6d7e", mtu=1442),
)
FILES = attachments.DiskFiles(disk="root", files=("a.qcow2", "a+1.qcow2"))
DISKS = attachments.DiskState(
    change=3,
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
INVENTORY = inventory.Inventory(
    cpus=64,
    metrics="10.0.0.1:9177",
    releases=True,
    merges=True,
    memory_mib=515000,
    cpu=inventory.CpuFacts(
        model="EPYC",
        vendor="AMD",
        flags=("sse4_2", "svm"),
        sockets=2,
        cores=16,
        threads=2,
        models=("EPYC", "qemu64"),
    ),
    numa=(inventory.NumaCell(id=0, memory_mib=257500, cpus=(0, 1, 2, 3)),),
    pools=(inventory.PoolFacts(name="default", capacity_gib=931.5, free_gib=12.25, shared=True),),
    networks=("lan",),
    bridges=(attachments.BridgeFacts(name="br0", vlans=True),),
    artefacts=("tiny-initrd", "tiny-kernel"),
    machine_types=("pc-q35-7.2",),
    firmwares=(spec_parts.Firmware.UEFI,),
    virtualization="kvm",
    versions=inventory.VersionFacts(agent="0.1.0", libvirt="9.0.0", qemu="7.2.22", kernel="6.1.0"),
    migration=inventory.MigrationFacts(address="10.0.0.11", relay="10.0.0.11:8445", tls=True),
    foreign_loads=(inventory.ForeignLoad(name="legacy-db", vcpus=4, memory_mib=8192),),
    spare_cpus=4,
    spare_memory_mib=8192,
    devices=(inventory.DeviceFacts(name="gpu", count=2, faults=("0000:3b:00.0: gone",)),),
    hugepages=(inventory.HugePageFacts(size_mib=2, total=512, free=128),),
    ovn=ovn.OvnFacts(
        release="23.03.1", address="10.0.0.11", mtu=1442, fault="it hangs", switch_down=True
    ),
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
    ),
    fetched_bytes=4096,
)
OFFER = protocol.FilesOffer(relay="10.0.0.11:8445", tokens={"vm-1.8.0": "00" * 32})
NEXT_SIZE = NextSize(vcpus=4, memory_mib=8192, flavor="huge", postponed=Postponed.NO_ROOM)
VM = model.Vm(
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
    nic_places=nic_places.NicPlaces(gaps=(0,), added=(1,)),
    origins=(ORIGIN,),
    seed="seed-1",
    flavor="large",
    next_size=NEXT_SIZE,
    disks=DISKS,
    disks_before=model.DisksBefore(
        disks=SPEC.disks,
        state=DISKS,
        refused=DISKS,
        cdroms=SPEC.cdroms,
        uefi_variables=b"entries",
    ),
    protected=True,
    uefi_variables=b"entries",
    uefi_restored=True,
    old_self=OLD_SELF,
    adoption=ADOPTION,
    request=REQUEST,
    request_number=3,
    deleting=True,
    status=model.VmStatus(
        node="node-k3f9q2000000000000000000bb",
        generation=7,
        attempt=model.Attempt(
            generation=7,
            node="node-k3f9q2000000000000000000bb",
            boot_id="boot-1",
            state=model.AttemptState.RUNNING,
            permitted_at=AT,
            alone=True,
            ran=True,
            ended_at=AT,
        ),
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
            operation="op-1", node="node-1", restores=True, uefi_variables=b"entries"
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
            rebalances=True,
        ),
        kept_gib={"default": 3},
        leftovers=(
            migration.Leftover(
                node="node-k3f9q2000000000000000000ee", generation=5, disks=("root",)
            ),
        ),
        unproven=restores.Unproven(nodes=("node-1",), why="it runs twice"),
        logs_on=("node-k3f9q2000000000000000000ff",),
        has_run=True,
        disk_change=2,
        **STATUS_FIELDS,
    ),
)
REPORT = protocol.VmReport(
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
    rebooted=True,
    departed=True,
)
_FIGURES = [field.name for field in fields(Sample) if field.name not in ("object", "at")]
SAMPLE = Sample(
    object=VM.id,
    at=1767323045.5,
    **{name: float(number) for number, name in enumerate(_FIGURES, start=1)},
)

DESIRED = protocol.Desired(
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
    ),
    has_run=True,
    ports=(PORT,),
    nic_places=VM.nic_places,
    origins=(ORIGIN,),
    disks=DISKS,
    disks_change=True,
    disks_final=True,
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
    seed=cloud_init.Seed(hostname="web", user_data="#cloud-config"),
    operation="op-k3f9q2000000000000000000cc",
    trace=TRACE,
    uefi_sum=3406482302,
    uefi_variables=b"entries",
    ends_at_reboot=True,
    may_merge=True,
    uefi_restored=True,
)
_RATES = [field.name for field in fields(Rates)]
RATES = Rates(**{name: float(number) for number, name in enumerate(_RATES, start=1)})
QUERY = protocol.Query(
    id="query-1",
    kind=protocol.QueryKind.CONSOLE_LOG,
    vm_id=VM.id,
    domain_name=VM.domain_name,
    offset=-4096,
    limit_bytes=4096,
    payload=b"question",
    trace=TRACE,
)
AUTHOR = Author("admin", "req-1", "user-7", "10.0.0.9", TRACE)
PROGRESS = ProgressFrame(
    operation="op-1",
    progress=Progress(percent=12.5, eta_s=3.0, as_of=AT, bytes_done=1, bytes_total=8),
    detail="memory",
)

SAMPLES: tuple[Struct, ...] = (
    VM,
    model.Node(
        id="node-k3f9q2000000000000000000bb",
        name="kvm1",
        labels={"zone": "a"},
        created_at=AT,
        updated_at=AT,
        state=model.NodeState.READY,
        state_since=AT,
        cordoned=True,
        cordon_reason="new DIMM",
        address="10.0.0.11",
        boot_id="boot-1",
        inventory=INVENTORY,
        foreign_domains=("theirs",),
        recovery=restores.NodeRecovery(told=2, gone=True, unrecorded=("vm-1",)),
        lost=True,
        hands_off=True,
        left_at=AT,
        **NODE_FIELDS,
    ),
    IdempotencyRecord(
        id="4f" * 16, principal="user-1", fingerprint="5e" * 16, result="op-1", created_at=AT
    ),
    CLUSTER,
    *HISTORY,
    coordination.LeaderKey(replica="r1", incarnation="abc", url="https://10.0.0.1:8443", since=AT),
    coordination.Replica(
        name="r1",
        incarnation="abc",
        url="https://10.0.0.1:8443",
        agent_address="10.0.0.1:8444",
        version="0.1.0",
        started_at=AT,
        boot_id="boot-9",
        certificate_ends_at=AT,
        ovn_port=6651,
        has_ovn_copy=True,
    ),
    protocol.Hello(
        protocol=1,
        node_name="kvm1",
        boot_id="boot-1",
        incarnation="abc",
        address="10.0.0.11",
        agent_version="0.1.0",
        highest_term=TERM,
        labels={"zone": "a"},
        inventory=INVENTORY,
        domains=(REPORT,),
        together=True,
        foreign_domains=("theirs",),
        faults=FAULTS,
    ),
    protocol.TermAccepted(term=TERM),
    REPORT,
    protocol.ReportsTogether(reports=(REPORT,)),
    protocol.InventoryReport(inventory=INVENTORY, foreign_domains=("theirs",), faults=FAULTS),
    protocol.Heartbeat(number=9, commit=True),
    protocol.Answer(query_id="query-1", data=b"boot", problem=PROBLEM),
    protocol.Welcome(
        term=TERM,
        node_id="node-1",
        cluster_id="cluster-1",
        heartbeat_period_s=2.0,
        silence_limit_s=10.0,
        together=True,
        stopping=True,
    ),
    protocol.Stopping(),
    protocol.NotLeader(agent_address="10.0.0.2:8444"),
    protocol.Rejected(problem=PROBLEM),
    DESIRED,
    protocol.DesiredTogether(desired=(DESIRED,)),
    SURVEY,
    protocol.InSync(term=TERM, vm_ids=(VM.id,)),
    QUERY,
    protocol.SourceCheck(
        blockers=(FieldError("", "host_device", "it holds a device"),),
        machine="pc-q35-7.2",
        cpu_xml="<cpu/>",
        virtualization="kvm",
    ),
    protocol.DestinationQuestion(
        vm_id=VM.id,
        domain_uuid=VM.domain_uuid,
        spec=SPEC,
        disks=DISKS,
        copied=("root",),
        machine="pc-q35-7.2",
        cpu_xml="<cpu/>",
        virtualization="kvm",
    ),
    protocol.DestinationCheck(blockers=(FieldError("", "name_taken", "it is here already"),)),
    protocol.MigrationProgress(
        operation="op-k3f9q2000000000000000000cc",
        percent=41.5,
        eta_s=2.1,
        bytes_done=1024,
        bytes_total=4096,
    ),
    protocol.ImageProgress(
        image="image-1",
        vm_ids=("vm-1", "vm-2"),
        percent=12.5,
        eta_s=20.5,
        bytes_done=1024,
        bytes_total=8192,
    ),
    protocol.HeartbeatSeen(term=TERM, number=9),
    *CONSOLES,
    guests.GuestAnswer(
        facts=guests.GuestFacts(
            hostname="web",
            os="Debian GNU/Linux 12 (bookworm)",
            kernel="6.1.0",
            timezone="CET",
            utc_offset_s=3600,
            users=("ada",),
            interfaces=(
                guests.GuestInterface(
                    name="eth0", mac="52:54:00:00:00:01", addresses=("10.0.4.17/24",)
                ),
            ),
            filesystems=(
                guests.GuestFilesystem(
                    mountpoint="/", type="ext4", total_bytes=4096, used_bytes=1024
                ),
            ),
        ),
        silence="none",
    ),
    protocol.TelemetryHello(node_name="kvm1", node_id="node-1", incarnation="abc"),
    protocol.Batch(number=4, samples=(SAMPLE,), dropped=2),
    protocol.BatchSeen(number=4),
    protocol.TelemetryRefused(problem=PROBLEM),
    peer_messages.ForwardedCommand(
        command=CreateVm(
            name="web-1",
            tenant="default",
            description="The shop",
            labels={"tier": "gold"},
            spec=SPEC,
            by=AUTHOR,
        ),
        key=RequestKey(id="hash", principal="admin", fingerprint="what", plain="before"),
        expected=Expected(object=VM.id, revisions=(7,), whatever=True),
        limit_s=5.5,
    ),
    peer_messages.AskNode(node_id="node-1", query=QUERY),
    peer_messages.Exchange(
        replica="r2",
        copied_seq=918,
        agents_seen="1.7/3",
        progress=(PROGRESS,),
        loads={"node-1": 0.5},
        faults=FaultReport(
            faults=(SeenFault("clock_off", ("n1",), value=31.0, lasted_s=60.0),),
            over=("alert-1",),
        ),
    ),
    peer_messages.ReadFigures(objects=(VM.id,), whole=True, since=5.0, period_min=15),
    peer_messages.ReadHistory(after=10, until=20),
    peer_messages.CommandResult(result=VM.id, replayed=True, revision=918),
    peer_messages.NodeAnswered(data=b"guest says hello"),
    peer_messages.Exchanged(
        progress=(PROGRESS,),
        agents=peer_messages.AgentList(name="1.7/3", versions={"node-1": "0.2.0"}),
        loads={"node-1": 0.5},
        can_write=False,
    ),
    peer_messages.FiguresRead(
        latest={VM.id: RATES},
        series={VM.id: Series(object=VM.id, as_of=5.0, period_s=5.0, points=(RATES,))},
        points={VM.id: b"record"},
    ),
    *IMAGES,
    *LIBRARY,
    *BACKUPS,
    backups.ArchivedVm(vm=VM, tenant_name="acme"),
    peer_messages.ReadCpuUse(week_before=2, quarter=1),
    peer_messages.ReadVmDays(vms=("vm-1",)),
    peer_messages.VmDaysRead(rows={"vm-1": b"rows"}),
    peer_messages.CpuUseRead(
        totals=(
            QuarterTotal(
                quarter=1, used_s=2.0, covered_vcpu_s=3.0, running_vcpus=4, replicas=("r1",)
            ),
        ),
        rows=b"rows",
    ),
    peer_messages.ReadImageDigests(image="image-1"),
    peer_messages.ReadImage(image="image-1", offset=1, length=2),
    peer_messages.ImagePart(data=b"content"),
    peer_messages.Segment(packed=b"entries", sha256=b"digest"),
    peer_messages.PeerRefused(problem=PROBLEM, revision=7),
)


def write_samples(directory: Path) -> None:
    """Write all samples, and nothing else, into a directory."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for sample in SAMPLES:
        (directory / f"{type(sample).__name__}.msgpack").write_bytes(pack(sample))


if __name__ == "__main__":
    write_samples(ROOT / "tests" / "data" / "samples" / VERSION)
