"""The samples of what users make for their VMs: ``samples.py`` has them among all others."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from msgspec import Struct

from shared.errors import FieldError
from shared.messages.queries import FilesToDelete, RetainedFiles
from shared.model import Problem
from shared.parts import machines, node_power, spec_parts
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.attachments import PoolFile, UnconfirmedTop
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
from shared.parts.ovn import OutsideNetwork, OvnNetwork, OvnService, OvnState
from shared.parts.placement_policies import PlacementPolicy, SpareNodes
from shared.parts.pools import CephSource, PoolLimits
from shared.parts.quota_limits import Quota
from shared.parts.restores import ClockDoubt, Restored
from shared.parts.schedules import Weekday
from shared.parts.taints import Taint, TaintEffect
from shared.records import (
    admission,
    alerts,
    cloud_init,
    event_sinks,
    flavors,
    identity,
    networks,
    placement_rules,
    pools,
    spec_patch,
    templates,
    volumes,
    webhooks,
)
from shared.records.cloud_init import SealedSeed
from shared.records.cluster import Cluster
from shared.records.identity import ApiKey
from shared.records.node_hardware import KnownPart, NodeHardware, PartKind, WarningSign
from shared.records.recommendations import Dismissal, Dismissals
from shared.records.sign_on import Directory, GroupRole, Guesses, IdentityProvider, LogOut
from tests.worlds.samples.clouds import CLOUD, PRICE_LIST
from tests.worlds.samples.imports import IMPORTS
from tests.worlds.samples.maintenance import SHUTDOWN
from tests.worlds.samples.routers import ROUTING
from tests.worlds.samples.schedules import VM_SCHEDULE
from tests.worlds.samples.standbys import SALVAGE, STANDBYS
from tests.worlds.samples.tpm import TPM_RECORDS
from tests.worlds.samples.vm_groups import VM_GROUP

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
AT = datetime(2026, 1, 2, 3, 4, 5, 678900, tzinfo=UTC)
ADOPTION = Adoption(
    stage=AdoptionStage.MANAGED,
    ties=("its disk vdb is of type block",),
    settings=("its screen has the fixed vnc port 5900",),
    autostart=True,
)
PROBLEM = Problem(
    type="urn:novacron:problem:validation",
    title="Validation",
    status=422,
    code="validation",
    detail="the request is not valid",
    request_id="req-1",
    retryable=True,
    errors=(FieldError("/spec/vcpus", "too_small", "must be at least 1"),),
    reason="unknown_path",
)

ACCOUNT = {
    "name": "ada",
    "description": "on call",
    "created_at": AT,
    "updated_at": AT,
    "roles": {"tenant-1": identity.Role.OPERATOR},
    "disabled": True,
    "granted_in": {"tenant-1": 2},
    "hub_id": "user-2",
}

LIBRARY: tuple[Struct, ...] = (
    *ROUTING,
    VM_GROUP,
    CLOUD,
    VM_SCHEDULE,
    admission.JoinToken(
        id="join-1",
        sha256="5e" * 32,
        nodes=("kvm*",),
        vault="cellar",
        needs_approval=True,
        created_at=AT,
        created_by="ada",
        expires_at=AT + timedelta(hours=1),
        used_by="kvm1",
        used_key="4f" * 32,
    ),
    admission.Admission(
        id="kvm1",
        address="10.0.0.11",
        approved=True,
        key_sha256="4f" * 32,
        serials=("0a", "0b"),
        expires_at=AT + timedelta(days=30),
        token="join-1",
        created_at=AT,
        revoked_at=AT + timedelta(days=1),
        reason="stolen",
    ),
    identity.Tenant(
        id="tenant-1",
        name="web",
        description="the web team",
        created_at=AT,
        updated_at=AT,
        quota=Quota(vms=5, networks=2, routers=1),
        placement_policy=PlacementPolicy.PACK,
        budget="500",
        cells={"cell-1": 2},
        hub_id="tenant-2",
        share_memory=True,
    ),
    identity.User(
        id="user-1",
        password="$argon2id$",
        totp=identity.Totp(
            secret=b"s",
            key_id="k",
            confirmed=True,
            last_step=3,
            recovery=("00",),
            failures=5,
            locked_until=AT,
        ),
        logins=(
            identity.ProviderLogin(
                provider="identity-provider-1",
                subject="a1",
                groups=("ops",),
                signed_on_at=AT,
                names=("ada",),
                places=("10.0.0.7",),
                issued_at=1_767_000_000,
            ),
        ),
        **ACCOUNT,
    ),
    identity.ServiceAccount(
        id="service-account-1",
        tenant="tenant-1",
        trusts=(
            identity.Trust(
                id="trust-1",
                provider="identity-provider-1",
                claims={"repository": "acme/infra"},
                tenant="tenant-1",
                scopes=("vms:read",),
            ),
        ),
        **ACCOUNT,
    ),
    IdentityProvider(
        id="identity-provider-1",
        name="company",
        description="Everybody",
        created_at=AT,
        updated_at=AT,
        issuer="https://login.example.com",
        client_id="novacron",
        secret=b"sealed",
        key_id="k",
        ca="-----BEGIN CERTIFICATE-----",
        keys='{"keys": []}',
        subject_claim="oid",
        groups_claim="roles",
        scopes=("openid", "groups"),
        directory=Directory(urls=("ldaps://dc1",), base="dc=example", person="uid={},dc=example"),
        rules=(
            GroupRole(
                group="ops",
                tenant="tenant-1",
                role=identity.Role.OPERATOR,
                label="Ops",
                granted_in=2,
            ),
        ),
    ),
    Dismissals(
        id="vm-1", tenant="default", kinds={"idle": Dismissal(at=AT, by="ada", reason="a spare")}
    ),
    NodeHardware(
        id="node-1",
        boot_id="boot-1",
        parts=(
            KnownPart(
                kind=PartKind.DISK,
                id="ZC1",
                device="/dev/sda",
                model="ST4000",
                size_bytes=4096,
                as_of=AT,
                counters={"pending_sectors": 8},
                baseline={"pending_sectors": 2},
                signs=(WarningSign(counter="pending_sectors", before=2, now=8, since=AT),),
                missing=True,
                accepted_by="ada",
                accepted_at=AT,
            ),
        ),
        unreadable=("/dev/sdb: smartctl timed out",),
    ),
    Guesses(
        id="guesses-1", count=1, names=("5e1f",), spare_used=True, waits_until=AT, expires_at=AT
    ),
    LogOut(
        id="log-out-1",
        provider="identity-provider-1",
        sub="a1",
        sid="s1",
        issued_at=1_767_000_000,
        expires_at=AT,
    ),
    identity.Session(
        id="session-1",
        user="user-1",
        api_key="key-1",
        secret="00" * 32,
        family="11" * 32,
        replaced="22" * 32,
        salt="33",
        late_at=AT,
        created_at=AT,
        renewed_at=AT,
        expires_at=AT,
        address="10.0.0.7",
        browser=True,
        ends_at=AT,
        signed_on=identity.SignedOn(
            provider="identity-provider-1", sub="a1", sid="s", issued_at=7, at=AT
        ),
        trust="trust-1",
    ),
    identity.LoginLink(
        id="login-link-1",
        credential="key-1",
        secret="00" * 32,
        created_at=AT,
        expires_at=AT,
        used_at=AT,
        for_terminal=True,
    ),
    identity.Preferences(id="user-1", text='{"theme": "dark"}'),
    identity.SigningKey(
        id="signing-key-1", public=b"public", private=b"sealed", key_id="k", created_at=AT
    ),
    identity.Share(id="image-1", tenants=("tenant-1",)),
    ApiKey(
        id="key-1",
        sha256="00" * 32,
        principal="admin",
        role="admin",
        created_at=AT,
        expires_at=AT + timedelta(days=1),
        name="ci",
        owner="user-1",
        tenant="tenant-1",
        scopes=("vms:read",),
        addresses=("10.0.0.0/8",),
        used_at=AT,
        announced_end=AT + timedelta(days=1),
        plan_only=True,
    ),
    FilesToDelete(files=(PoolFile(pool="fast", name="a.qcow2"),)),
    RetainedFiles(kept=("volume 'a.qcow2' in pool 'fast' stays: domain 'other' has it",)),
    pools.Pool(
        id="pool-1",
        name="fast",
        created_at=AT,
        updated_at=AT,
        directory="/tank/vms",
        ceph=CephSource(monitors=("192.0.2.1:3300",), pool="vms", user="novacron"),
        shared=True,
        node_labels={"disk": "ssd"},
        limits=PoolLimits(overcommit=2.0, keep_free_percent=5.0),
        fences=True,
        access_loss_after_s=300,
        marker_id="c4e628d7faaa9355",
        mounted=True,
        key_id="k1",
        secret=b"encrypted",
    ),
    placement_rules.PlacementRule(
        id="placement-rule-1",
        name="dmz",
        created_at=AT,
        expression='node.labels.zone == "dmz"',
        message="only the dmz may take it",
    ),
    alerts.Alert(
        id="alert-1",
        rule="node_silent",
        severity=alerts.Severity.CRITICAL,
        summary="Node n1 is silent",
        began_at=AT,
        value=1.0,
        labels={"node": "n1"},
        resolved_at=AT,
        notified={"alert-route-1": AT},
        to_notify=("alert-route-2",),
    ),
    alerts.Silence(
        id="silence-1",
        name="n1",
        created_at=AT,
        until=AT,
        match={"node": "n1"},
        comment="new memory",
        by="ada",
    ),
    alerts.AlertRoute(
        id="alert-route-1",
        name="ops",
        created_at=AT,
        match={"severity": "critical"},
        mail=("ada@example.com",),
        webhook="https://hooks.example.com/1",
        key_id="k",
        secret=b"sealed",
        undelivered="it answered 500",
        is_gone=True,
        is_reached=True,
        form=webhooks.Form.CHAT,
    ),
    webhooks.Webhook(
        id="webhook-1",
        name="cmdb",
        created_at=AT,
        url="https://cmdb.example.com/…",
        kinds=("vm.*",),
        objects=("web-1",),
        start=webhooks.Position(900, AT),
        turn=2,
        is_confirmed=True,
        key_id="k",
        secret=b"sealed",
        tenant="acme",
        form=webhooks.Form.CHAT,
        earlier_until=AT,
    ),
    event_sinks.EventSink(
        id="event-sink-1",
        name="bus",
        created_at=AT,
        url="nats://nats.example.com",
        kinds=("vm.*",),
        objects=("web-1",),
        start=webhooks.Position(900, AT),
        turn=2,
        is_confirmed=True,
        key_id="k",
        secret=b"sealed",
        type=event_sinks.SinkType.NATS,
        tenants=("acme",),
        events=False,
        audit=True,
        user="novacron",
        stream="events",
        max_bytes=2**30,
        max_days=7,
    ),
    flavors.Flavor(
        id="flavor-1",
        name="large",
        created_at=AT,
        vcpus=4,
        memory_mib=8192,
        root_gib=40,
        description="for databases",
    ),
    PRICE_LIST,
    templates.Template(
        id="template-1",
        name="web",
        tenant="acme",
        created_at=AT,
        description="for web sites",
        seed="seed-3",
        labels={"tier": "gold"},
        flavor="large",
        spec=spec_patch.SpecParts(
            vcpus=4,
            memory_mib=None,
            boot=spec_patch.BootPatch(firmware=spec_parts.Firmware.UEFI),
            disks=(spec_parts.NewDisk(name="root"),),
            placement=spec_patch.PlacementPatch(node_labels={"zone": "a"}),
        ),
    ),
    networks.Network(
        id="network-1",
        name="lan",
        created_at=AT,
        updated_at=AT,
        bridge="br0",
        vlan=20,
        trunk="20,30-39",
        nat=True,
        subnet="10.0.4.0/24",
        gateway="10.0.4.1",
        dns=("10.0.4.2",),
        first="10.0.4.3",
        last="10.0.4.254",
        guarded=False,
        drops_tags=True,
        dhcp6=True,
        kept=("10.0.4.17",),
        tenant="acme",
        ovn=OvnNetwork(key=4711, mtu=1442),
        outside=OutsideNetwork(uplink="wan", key=4713, closed=("10.0.8.0/24",)),
        router="router-1",
    ),
    cloud_init.SshKey(
        id="ssh-key-1",
        name="ada",
        tenant="acme",
        public_key="ssh-ed25519 AAAA",
        fingerprint="SHA256:abc",
        created_at=AT,
    ),
    *TPM_RECORDS,
    SealedSeed(id="seed-1", tenant="acme", key_id="key-1", sealed=b"sealed", created_at=AT),
    volumes.Volume(
        id="volume-1",
        name="data",
        tenant="acme",
        created_at=AT,
        updated_at=AT,
        size_gib=5,
        pool="fast",
        node="node-1",
        files=("a.qcow2",),
        vm="vm-1",
        disk="data",
        change=4,
        protected=True,
        deleting=True,
        restore="op-1",
        salvage=SALVAGE,
        limits=spec_parts.IoLimits(iops=500, mib_per_s=50),
        outdated="disk 'data' is in /dev/vg0/data",
        unconfirmed_top=UnconfirmedTop(file="a.qcow2", epoch=2),
        key="disk-key-1",
        is_encrypted=True,
    ),
    *STANDBYS,
    *IMPORTS,
)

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
