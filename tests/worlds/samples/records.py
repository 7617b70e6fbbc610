"""One sample of every record and message, with every field set to something other than its default.

``python -m tests.worlds.samples.records`` writes their bytes to ``tests/data/samples/``, into the
folder of this tree's version. A release's folder stays for good, and every later release must read
it.
"""

from __future__ import annotations

import shutil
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
from shared.journals.migration import CopyFigures
from shared.messages import protocol, queries, telemetry
from shared.messages.hardware import HardwareReport, PartReading, ReadState
from shared.messages.samples import Sample
from shared.parts import (
    attachments,
    guests,
    inventory,
    ovn,
    restores,
    spec_parts,
)
from shared.parts.machines import MachineEvidence
from shared.records import backups, coordination
from shared.records.idempotency import IdempotencyRecord
from shared.records.node_hardware import PartKind
from shared.runtime.codec import pack
from shared.runtime.span_data import Span, SpanKind
from shared.version import VERSION
from tests.source_tree import ROOT
from tests.worlds.samples.backups import BACKUPS
from tests.worlds.samples.certificate import CERTIFICATE
from tests.worlds.samples.cluster import CLUSTER, FAULTS, MACHINE, NODE_FIELDS
from tests.worlds.samples.consoles import CONSOLES
from tests.worlds.samples.deleted import DELETED
from tests.worlds.samples.encryption import ENCRYPTION
from tests.worlds.samples.federation import FEDERATION
from tests.worlds.samples.history import HISTORY
from tests.worlds.samples.images import IMAGES
from tests.worlds.samples.library import AT, LIBRARY, PROBLEM, TRACE
from tests.worlds.samples.maintenance import MAINTENANCE, MARK
from tests.worlds.samples.peers import PEERS
from tests.worlds.samples.policies import POLICIES
from tests.worlds.samples.recovery import RECOVERY
from tests.worlds.samples.restores import RECORD_COPIES, SURVEY, UNRECORDED
from tests.worlds.samples.spec import SPEC
from tests.worlds.samples.vm import DESIRED, DISKS, REPORT, TERM, VM
from tests.worlds.samples.watchdogs import POOL_LOSS, WATCHDOG

INVENTORY = inventory.Inventory(
    cpus=64,
    metrics="10.0.0.1:9177",
    releases=True,
    merges=True,
    tpm=True,
    secure_boot=True,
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
    pools=(
        inventory.PoolFacts(
            name="default", capacity_gib=931.5, free_gib=12.25, shared=True, disks=("sda",)
        ),
    ),
    networks=("lan",),
    bridges=(attachments.BridgeFacts(name="br0", vlans=True, trunks=True),),
    artefacts=("tiny-initrd", "tiny-kernel"),
    machine_types=("pc-q35-7.2",),
    firmwares=(spec_parts.Firmware.UEFI,),
    virtualization="kvm",
    versions=inventory.VersionFacts(agent="0.1.0", libvirt="9.0.0", qemu="7.2.22", kernel="6.1.0"),
    migration=inventory.MigrationFacts(
        address="10.0.0.11",
        relay="10.0.0.11:8445",
        tls=True,
        network_address="fd40::11",
        network_relay="[fd40::11]:8445",
    ),
    ipv6_addresses=("fd40::11",),
    foreign_loads=(inventory.ForeignLoad(name="legacy-db", vcpus=4, memory_mib=8192),),
    spare_cpus=4,
    spare_memory_mib=8192,
    stalled_pools={"default": "unresponsive"},
    devices=(inventory.DeviceFacts(name="gpu", count=2, faults=("0000:3b:00.0: gone",)),),
    hugepages=(inventory.HugePageFacts(size_mib=2, total=512, free=128),),
    ovn=ovn.OvnFacts(
        release="23.03.1",
        address="10.0.0.11",
        mtu=1442,
        fault="it hangs",
        switch_down=True,
        gateway_service_fault="hangs",
    ),
)
_FIGURES = [field.name for field in fields(Sample) if field.name not in ("object", "at")]
SAMPLE = Sample(
    object=VM.id,
    at=1767323045.5,
    **{name: float(number) for number, name in enumerate(_FIGURES, start=1)},
)
_RATES = [field.name for field in fields(Rates)]
RATES = Rates(**{name: float(number) for number, name in enumerate(_RATES, start=1)})
QUERY = queries.Query(
    id="query-1",
    kind=queries.QueryKind.CONSOLE_LOG,
    vm_id=VM.id,
    domain_name=VM.domain_name,
    offset=-4096,
    limit_bytes=4096,
    payload=b"question",
    trace=TRACE,
    span="b7ad6b7169203331",
)
SPAN = Span(
    TRACE, "00f067aa0ba902b7", QUERY.span, "libvirt start", SpanKind.CLIENT, 1, 2, {"a": 1}, "full"
)
AUTHOR = Author("admin", "req-1", "user-7", "10.0.0.9", TRACE)
PROGRESS = ProgressFrame(
    operation="op-1",
    progress=Progress(percent=12.5, eta_s=3.0, as_of=AT, bytes_done=1, bytes_total=8),
    detail="memory",
)

SAMPLES: tuple[Struct, ...] = (
    VM,
    *POLICIES,
    model.Node(
        watchdog=WATCHDOG,
        pool_loss=POOL_LOSS,
        maintenance=MARK,
        helpers=2,
        acknowledged={"r00002": "3/boot-1"},
        id="node-k3f9q2000000000000000000bb",
        name="kvm1",
        labels={"zone": "a"},
        created_at=AT,
        updated_at=AT,
        state=model.NodeState.READY,
        state_since=AT,
        cordoned=True,
        cordon_reason="new DIMM",
        cordoned_by="ada",
        address="10.0.0.11",
        boot_id="boot-1",
        inventory=INVENTORY,
        foreign_domains=("theirs",),
        recovery=restores.NodeRecovery(
            told=2, gone=True, unrecorded=("vm-1",), vms=(UNRECORDED,), has_deleted=True
        ),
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
        addresses=("10.0.0.1",),
        span_export=coordination.SpanExport(fault="it refuses connections", remedy="start it"),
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
        machine=MachineEvidence(identity=MACHINE, earlier_boots=("boot-0",), last_session="boot-0"),
        record_copies={"vm-1": b"stamp"},
        keys={"disk-key-1": b"record"},
    ),
    *RECORD_COPIES,
    protocol.TermAccepted(term=TERM),
    REPORT,
    protocol.ReportsTogether(reports=(REPORT,)),
    protocol.InventoryReport(
        inventory=INVENTORY,
        foreign_domains=("theirs",),
        faults=FAULTS,
        hardware=HardwareReport(
            boot_id="boot-1",
            uptime_h=2,
            smart_as_of=AT,
            smart_error="stale",
            parts=(
                PartReading(
                    kind=PartKind.DISK,
                    id="ZC1",
                    device="/dev/sda",
                    model="ST4000",
                    size_bytes=4096,
                    state=ReadState.ASLEEP,
                    note="asleep",
                    counters={"pending_sectors": 8},
                    as_of=AT,
                ),
            ),
        ),
    ),
    protocol.Heartbeat(number=9, commit=True, date_s=1767323045.5),
    queries.Answer(query_id="query-1", data=b"boot", problem=PROBLEM),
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
    queries.KsmReport(running=True, saved_mib=120, mergeable=(VM.id,), unknown=(VM.id,)),
    queries.SourceCheck(
        blockers=(FieldError("", "host_device", "it holds a device"),),
        machine="pc-q35-7.2",
        cpu_xml="<cpu/>",
        virtualization="kvm",
        qemu="10.0.13",
    ),
    queries.DestinationQuestion(
        vm_id=VM.id,
        domain_uuid=VM.domain_uuid,
        spec=SPEC,
        disks=DISKS,
        copied=("root",),
        machine="pc-q35-7.2",
        cpu_xml="<cpu/>",
        virtualization="kvm",
    ),
    queries.DestinationCheck(blockers=(FieldError("", "name_taken", "it is here already"),)),
    queries.ClusterMarks(TERM, 3, b"marks"),
    PATH := queries.MigrationPath(
        local="fd40::1", remote="fd40::2", relay="[fd40::2]:8445", ordinary_relay="n2:8445"
    ),
    queries.PathQuestion(PATH, queries.PathTest.MTU),
    queries.PathCheck(fault="there is no route", unchecked="no answer"),
    queries.RevertCheck(blockers=(FieldError("", "disk_missing", "a volume is missing"),)),
    protocol.MigrationProgress(
        operation="op-k3f9q2000000000000000000cc",
        percent=41.5,
        eta_s=2.1,
        bytes_done=1024,
        bytes_total=4096,
        figures=CopyFigures(3072, 2048, 1024),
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
    telemetry.TelemetryHello(
        node_name="kvm1", node_id="node-1", incarnation="abc", boot_id="boot-1"
    ),
    telemetry.Batch(number=4, samples=(SAMPLE,), dropped=2, spans=(SPAN,), spans_dropped=3),
    telemetry.BatchSeen(number=4, wants_spans=True),
    telemetry.TelemetryRefused(problem=PROBLEM),
    peer_messages.ForwardedCommand.of(
        CreateVm(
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
        automatic=True,
        spans=("00f067aa0ba902b7", "b7ad6b7169203331"),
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
    *FEDERATION,
    *PEERS,
    *RECOVERY,
    *MAINTENANCE,
    CERTIFICATE,
    *ENCRYPTION,
    *BACKUPS,
    *DELETED,
    backups.ArchivedVm(vm=VM, tenant_name="acme", tpm_state=b"state", env={"TOKEN": "t"}),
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
