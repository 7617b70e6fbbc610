"""The samples of the cluster's own record, and of the fields of its nodes."""

from __future__ import annotations

from typing import Any

from shared.parts import machines, node_power
from shared.parts.cluster.balancer_status import BalancerStatus, RebalanceAdvice
from shared.parts.cluster.image_catalog import CatalogEntry, CatalogMirror, CatalogSettings
from shared.parts.cluster.rebalance_settings import RebalanceMode, RebalanceSettings, Relief
from shared.parts.cluster.settings import (
    AuditSettings,
    BackupSlots,
    DeletedVmSettings,
    EventRuleSettings,
    ForecastSettings,
    LedgerSettings,
    LimitGroup,
    MigrationSlots,
    PlacementLimits,
    ProxySettings,
    RequestLimits,
    SignOnSettings,
    WebhookSettings,
)
from shared.parts.cpu_models import CpuSettings
from shared.parts.node_faults import NodeFault, NodeFaultKind, ReportedFault
from shared.parts.ovn import OvnService, OvnState
from shared.parts.placement_policies import PlacementPolicy, SpareNodes
from shared.parts.restores import ClockDoubt, Restored
from shared.parts.schedules import Weekday
from shared.parts.taints import Taint, TaintEffect
from shared.records.cluster import Cluster
from tests.worlds.samples.library import AT
from tests.worlds.samples.maintenance import SHUTDOWN

FAULTS = (ReportedFault(kind=NodeFaultKind.LIBVIRT_SILENT, why="it is silent"),)
NODE_POWER = node_power.NodePower(
    devices=(
        node_power.PowerDevice(
            agent="fence_ipmilan",
            address="10.0.9.11",
            port=623,
            plug="1",
            user="fencer",
            options={"cipher": "17"},
            group=2,
            password=b"sealed",
            key_id="k1",
        ),
    ),
    on_again=False,
    proven_at=AT,
    faults=(node_power.PowerFault(replica="r1", why="wrong password", since=AT),),
    answers=(node_power.DeviceAnswer(device="fence_ipmilan 10.0.9.11", is_on=True, since=AT),),
)
MACHINE = machines.MachineIdentity(
    firmware_uuid="4c4c4544-0042-3510-8054-b4c04f564433", macs=("00:00:5e:00:53:01",)
)
NODE_FIELDS: dict[str, Any] = {
    "machine": MACHINE,
    "other_machine": machines.OtherMachine(
        address="10.0.0.12",
        boot_id="boot-2",
        identity=MACHINE,
        running_guests=2,
        identical=True,
        since=AT,
        seen_at=AT,
    ),
    "off": node_power.NodeOff(at=AT, by="user-1", proof=node_power.OffProof.PERSON),
    "power": NODE_POWER,
    "taints": (Taint(key="gpu", value="yes", effect=TaintEffect.AVOID),),
    "faults": (NodeFault(kind=NodeFaultKind.STARTS_NO_GUESTS, why="no memory", since=AT),),
    "standby_gib": {"fast": 5},
    "ovn_behind_since": AT,
    "failing_parts": ("ZC1",),
}

CATALOG_ENTRY = CatalogEntry(
    name="base",
    description="Base image",
    url="http://images.invalid/base.qcow2",
    checksum_url="http://images.invalid/SHA256SUMS",
    login="admin",
    cpu_level="x86-64-v2",
    internal=True,
)
RESTORED = Restored(
    backup_at=AT,
    at=AT,
    recovering=False,
    awaits_review=True,
    earlier=((AT, AT),),
    has_removed_node=True,
    as_of=(1, 4711),
)
CLUSTER = Cluster(
    id="cluster-1",
    cell="k3f9q2",
    epoch=2,
    schema_level=1,
    created_at=AT,
    restored=RESTORED,
    shutdown=SHUTDOWN,
    clock_doubt=ClockDoubt(since=AT, ahead_s=-300, witnesses=3),
    cpu=CpuSettings(model="x86-64-v3"),
    event_rules=EventRuleSettings(cordoned_max=2),
    deleted_vms=DeletedVmSettings(keep_s=3600),
    image_catalog=CatalogSettings(
        mirror=CatalogMirror(url="http://mirror.invalid", internal=True), entries=(CATALOG_ENTRY,)
    ),
    node_loss=node_power.NodeLossSettings(off_after_s=60),
    scheduler=PlacementLimits(
        cpu_overcommit=2.0,
        policy=PlacementPolicy.PACK,
        groups=(LimitGroup(node_labels={"rack": "new"}, memory_reserve_mib=4096),),
        spare_nodes=SpareNodes.WARN,
    ),
    migrations=MigrationSlots(cluster=9, connections=4),
    audit=AuditSettings(keep_days=4000),
    backups=BackupSlots(from_node=3, into_vault=4),
    backed_up_at=AT,
    backed_up_keys=3,
    node_lost_at=AT,
    cell_name="rome",
    cell_labels={"region": "eu"},
    proxy=ProxySettings(public_url="https://cloud.example.com", trusted_proxies=("10.0.0.5/32",)),
    requests=RequestLimits(per_second=50, at_once=500),
    sign_on=SignOnSettings(hours=8, key_days=10, wrong_passwords=2, pause_minutes=15),
    ledger=LedgerSettings(keep_days=400),
    forecast=ForecastSettings(lead_days=60),
    webhooks=WebhookSettings(hosts=("*.example.com",)),
    rebalance=RebalanceSettings(
        mode=RebalanceMode.AUTO,
        relief=Relief.OFF,
        at=("02:30",),
        days=(Weekday.SUNDAY,),
        timezone="Europe/Berlin",
        window_min=120,
    ),
    balancer=BalancerStatus(
        windows=(AT,),
        advice=RebalanceAdvice(
            at=AT,
            broken=("web on n1: lacks the label rack=a",),
            broken_count=2,
            broken_after=1,
            busy=("n1: 93 %",),
            busy_count=3,
            busy_after=1,
            moves=4,
            copy_gib=8.5,
        ),
        generation=7,
    ),
    ovn=OvnService(state=OvnState.FAILED, replica="r1", release="23.03.1", why="hangs", since=AT),
)
