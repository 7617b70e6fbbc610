"""Makes a cluster with two tenants, one thing of each kind in both, and users of every role."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any

import httpx
from msgspec.structs import replace

from controlplane.api.app import build_app
from controlplane.commands.identity.accounts import CreateAccount, SetRole
from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.node.admission import MakeJoinToken
from controlplane.commands.preconditions import Conditional
from controlplane.commands.resources.flavors import CreateFlavor
from controlplane.commands.resources.image_catalog import ChangeCatalog
from controlplane.commands.resources.images import RegisterImage, StoreContent
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.resources.ovn_networks import CreateOvnNetwork
from controlplane.commands.resources.placement_rules import AddPlacementRule
from controlplane.commands.resources.pools import CreatePool
from controlplane.commands.resources.ssh_keys import AddSshKey
from controlplane.commands.resources.templates import CreateTemplate
from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.transaction import Author, Command
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.vms import CreateVm
from controlplane.crypto.tokens import Token, digest, parse_token
from controlplane.features.alerts.commands.alert_routes import CreateAlertRoute
from controlplane.features.alerts.commands.alerts import FireAlerts
from controlplane.features.alerts.commands.silences import AddSilence
from controlplane.features.backups.commands.backup_plans import CreateBackupPlan
from controlplane.features.backups.commands.backup_targets import CreateBackupTarget
from controlplane.features.costs.commands import CreatePriceList
from controlplane.features.rebalance.commands.requests import RequestRebalance
from controlplane.features.recovery.commands.plans import CreateRecoveryPlan
from controlplane.features.selftest.commands import RequestSelftest
from controlplane.features.sign_on.commands.providers import CreateProvider
from controlplane.features.standbys.commands.standbys import CreateStandby
from controlplane.features.webhooks.commands.sinks import CreateSink
from controlplane.features.webhooks.commands.webhooks import CreateWebhook
from controlplane.features.webhooks.secrets import WebhookSecret, with_secret
from controlplane.images.catalog import BUILT_IN
from controlplane.registry import ROUTES
from controlplane.sagas.migrate import MIGRATION
from controlplane.services.context import ConsoleConnection
from controlplane.services.dry_run import dry_run
from shared.errors import NodeUnreachable, StateConflict
from shared.journals.rebalancing import RebalanceOrder
from shared.messages.foreign_domains import ForeignDomain
from shared.model import BootSpec, DiskSpec, NicSpec, ObservedPower, Vm, VmSpec
from shared.parts.attachments import VmSnapshot
from shared.parts.deletion import Deletion
from shared.parts.expiry import Retention
from shared.records.admission import Admission
from shared.records.alerts import Alert, AlertRoute, Severity, Silence
from shared.records.backups import BackupPlan
from shared.records.cloud_init import SshKey
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.event_sinks import EventSink, SinkType
from shared.records.flavors import Flavor
from shared.records.identity import (
    WHOLE_CLUSTER,
    Preferences,
    ProviderLogin,
    Role,
    ServiceAccount,
    Session,
    Tenant,
    Trust,
    User,
)
from shared.records.images import ImageFormat
from shared.records.maintenance import MaintenanceRun, RunState
from shared.records.networks import Network
from shared.records.peering.peers import Peer
from shared.records.peering.recovery import RecoveryPlan
from shared.records.placement_rules import PlacementRule
from shared.records.pools import Pool
from shared.records.price_lists import PriceList
from shared.records.sign_on import GroupRole, IdentityProvider
from shared.records.spec_patch import SpecParts
from shared.records.standbys import Standby
from shared.records.templates import Template
from shared.records.volumes import Volume
from shared.records.webhooks import Position, Webhook
from tests.sign_on.own_provider import CLIENT_ID, ISSUER
from tests.worlds.api.authorization_rules import LIMITED, USERS
from tests.worlds.api.clouds import add_cloud
from tests.worlds.api.world import BORN, SECRET, SYSTEM, World
from tests.worlds.core.archived import TARGET, VAULT, archive
from tests.worlds.features.import_world import add_import
from tests.worlds.features.policies import add_rules
from tests.worlds.features.routing import OVN, add_routing
from tests.worlds.features.schedules import add_schedule
from tests.worlds.features.vm_groups import add_vm_group
from tests.worlds.samples.imports import COPIED, SOURCE

ALERT = Alert(
    id="alert-1",
    rule="node_silent",
    severity=Severity.CRITICAL,
    summary="Node n1 is silent",
    began_at=BORN,
    value=1.0,
    labels={"node": "n1"},
)
# A snapshot from then has a recommendation.
LONG_AGO = BORN - timedelta(days=40)
MACS = {"red": "52:54:00:00:00:01", "blue": "52:54:00:00:00:02"}


def _peer(world: World) -> str:
    peer = Peer(id="peer-1", name="rome", created_at=BORN, updated_at=BORN)
    world.state.put(peer, world.state.revision)
    return peer.name


def _recovery_plan(world: World, name: str, tenant: str) -> str:
    source = {"peer": "rome", "cell": "r00002", "labels": {"app": "shop"}}
    plan = RecoveryPlan(id="", name=name, tenant=tenant, created_at=BORN, updated_at=BORN, **source)
    return world.apply(CreateRecoveryPlan(plan=plan, by=SYSTEM))


_REBALANCE = RequestRebalance(order=RebalanceOrder(), steps=("plan",), by=SYSTEM)


def _maintenance_run(world: World) -> str:
    """Return a run that has stopped, and so holds up nothing."""
    run = MaintenanceRun(
        id="maintenance-run-1",
        name="roll-1",
        created_at=BORN,
        updated_at=BORN,
        by="admin",
        state=RunState.STOPPED,
        terminal="t" * 16,
    )
    world.state.put(run, world.state.revision)
    return run.id


def _selftest() -> RequestSelftest:
    content = StoreContent(
        image_id="image-selftest",
        replica="r1",
        format=ImageFormat.RAW,
        size_bytes=1,
        virtual_bytes=1,
        sha256="0",
        segments_sha256="0",
        by=SYSTEM,
    )
    return RequestSelftest(
        tenant="default", cases=(), nodes=(), content=content, steps=("image",), by=SYSTEM
    )


class Cluster:
    """Two tenants with one thing of each kind, and the users; ``reached`` are decided changes.

    The users have their roles ``by`` hand or by a provider's group, or are programs of a trust.
    Those with a group and a limited key use it through the session of a login link.
    """

    def __init__(self, by: str = "hand") -> None:
        self.world = World()
        self.world.limit_requests()
        self.reached: list[object] = []
        refused = "it has no disk in a pool"
        old = ForeignDomain(
            name="old", uuid="1", power=ObservedPower.RUNNING, spec=None, refused=refused
        )
        self.world.foreign_domains = (old,)
        self.nodes = [self.world.join(name, ovn=OVN) for name in ("n1", "n2")]
        self.tenants = {name: self._tenant(name) for name in ("red", "blue")}
        self.provider = self._provider()
        self.ids = {
            name: self._furnish(name)
            | add_routing(self.world, name, tenant)
            | add_vm_group(self.world, name, tenant)
            | add_schedule(self.world, name, tenant)
            | {"recovery_plan": _recovery_plan(self.world, f"{name}-recovery-plan", tenant)}
            | self._deleted(name)
            for name, tenant in self.tenants.items()
        }
        for name, tenant in self.tenants.items():
            key = TenantKey(
                id=f"disk-key-{name}",
                tenant=tenant,
                created_at=BORN,
                updated_at=BORN,
                fingerprint="",
                without_backup=True,
            )
            self.world.state.put(key, self.world.state.revision)
        make = {"hand": self._user, "group": self._person, "trust": self._program}[by]
        self.keys: dict[str, str] = {}
        self.tokens: dict[str, str] = {}
        for name, roles in (USERS | LIMITED).items():
            self._log_in(name, make(name, self._roles(roles)), by)
        self.ids["cell"] = self._cell()
        before = self.world.context
        consoles = replace(before.consoles, open=self._no_console)
        context = replace(before, execute=self._decide, consoles=consoles)
        self.app = build_app(context, self.world.metrics, ROUTES)
        # What only the other tenant's members may ever read.
        self.secrets = re.compile("|".join(["blue", *map(re.escape, self.ids["blue"].values())]))

    async def _decide(self, command: Command[Any]) -> Any:
        """Decide a command as the leader would, and refuse to commit it."""
        result = await dry_run(self.world.context, command)
        if not isinstance(command, Conditional):
            return result  # a read barrier
        self.reached.append(command.command)
        raise StateConflict("the change would be committed now")

    async def _no_console(self, *_: object) -> ConsoleConnection:
        raise NodeUnreachable("the node does not open the console")

    def client(self, user: str, tenant: str = "red") -> httpx.AsyncClient:
        headers = {"Authorization": f"Bearer {self.tokens[user]}"}
        if WHOLE_CLUSTER in USERS[user]:
            headers["X-Novacron-Tenant"] = tenant
        transport = httpx.ASGITransport(app=self.app)
        return httpx.AsyncClient(transport=transport, base_url="https://api", headers=headers)

    def _log_in(self, name: str, account_id: str, by: str) -> None:
        key = self.keys[name] = token_of(self.world, account_id, tenant=self._limit(name))
        self.tokens[name] = key
        if by == "trust":
            self.tokens[name] = self._session(user=account_id, trust="trust-1")
        if name not in LIMITED:
            return
        if by == "group":
            self.tokens[name] = self._session(api_key=key_id_of(key))
        # What the account has and does outside of the limit.
        other = token_of(self.world, account_id, "blue-key", self.tenants["blue"])
        self._session(api_key=key_id_of(other), address="blue-office")
        preferences = Preferences(id=account_id, text='{"tenant": "blue"}')
        self.world.state.put(preferences, self.world.state.revision)

    def _limit(self, name: str) -> str:
        return self.tenants["red"] if name in LIMITED else ""

    def _tenant(self, name: str) -> str:
        tenant = Tenant(id="", name=name, created_at=BORN, updated_at=BORN)
        return self.world.apply(CreateTenant(tenant=tenant, by=SYSTEM))

    def _provider(self) -> str:
        """Make a provider with a group for each user, and one of the other tenant."""
        rules = tuple(
            GroupRole(group=name, tenant=tenant, role=role)
            for name, roles in {**USERS, **LIMITED, "blue-group": {"blue": Role.VIEWER}}.items()
            for tenant, role in self._roles(roles).items()
        )
        named: dict[str, Any] = {"id": "", "created_at": BORN, "updated_at": BORN}
        provider = IdentityProvider(
            name="company", issuer=ISSUER, client_id=CLIENT_ID, rules=rules, **named
        )
        return self.world.apply(CreateProvider(provider=provider, by=SYSTEM))

    def _user(self, name: str, roles: dict[str, Role]) -> str:
        return make_user(self.world, name, roles)

    def _person(self, name: str, _: dict[str, Role], group: str = "") -> str:
        login = ProviderLogin(
            provider=self.provider, subject=name, groups=(group or name,), signed_on_at=BORN
        )
        user = User(id="", name=name, created_at=BORN, updated_at=BORN, roles={}, logins=(login,))
        return self.world.apply(CreateAccount(user=user, by=SYSTEM))

    def _program(self, name: str, roles: dict[str, Role]) -> str:
        named: dict[str, Any] = {"id": "", "created_at": BORN, "updated_at": BORN}
        trusts = (self._trust(self._limit(name)),)
        program = ServiceAccount(name=name, tenant="default", roles=roles, trusts=trusts, **named)
        return self.world.apply(CreateAccount(program=program, by=SYSTEM))

    def _trust(self, tenant: str) -> Trust:
        return Trust(id="trust-1", provider=self.provider, claims={"sub": "job"}, tenant=tenant)

    def _session(self, **owner: Any) -> str:
        token = Token(self.world.ids.new("session"), SECRET)
        session = Session(
            id=token.id,
            secret=digest(SECRET),
            browser=True,
            created_at=BORN,
            renewed_at=BORN,
            expires_at=BORN + timedelta(hours=1),
            **owner,
        )
        self.world.state.put(session, self.world.state.revision)
        return str(token)

    def _furnish(self, name: str) -> dict[str, str]:
        """Give a tenant one thing of each kind, named after it; return their ids."""
        world, tenant, by = self.world, self.tenants[name], Author(f"{name}-user")
        spec = VmSpec(
            vcpus=1,
            memory_mib=64,
            disks=(DiskSpec(name="root", size_gib=1),),
            nics=(NicSpec(network="lan", mac=MACS[name]),),
            boot=BootSpec(kernel="tiny-kernel"),
            display=True,
        )
        create = CreateVm(name=f"{name}-vm", tenant=tenant, labels={}, spec=spec, by=by)
        vm_id = world.state.operations[world.apply(create)].record.target
        world.run(vm_id, self.nodes[0])
        vm = world.state.vms[vm_id].record
        snapshot = VmSnapshot(id="snapshot-1", name="first", created_at=LONG_AGO, files=())
        disks = replace(vm.disks, snapshots=(snapshot,))
        world.state.put(replace(vm, disks=disks), world.state.revision)
        series = archive(world.vaults, vm, world.ids.new("backup"), {})
        world.state.put(series, world.state.revision)
        migrate = RequestMigration(
            vm_id=vm_id,
            destination=None,
            steps=MIGRATION.names,
            no_return=MIGRATION.no_return,
            by=by,
        )
        named: dict[str, Any] = {"id": "", "tenant": tenant, "created_at": BORN}
        image = RegisterImage(
            id=world.ids.new("image"),
            name=f"{name}-image",
            tenant=tenant,
            source="",
            importer="",
            sha256="",
            by=by,
        )
        world.apply(image)
        volume = CreateVolume(
            name=f"{name}-volume", tenant=tenant, size_gib=1, pool="default", protected=False, by=by
        )
        key = SshKey(name=f"{name}-ssh-key", public_key="ssh-ed25519 A", fingerprint="A", **named)
        template = Template(
            name=f"{name}-template", labels={}, flavor=None, spec=SpecParts(), **named
        )
        program = ServiceAccount(
            name=f"{name}-service-account",
            updated_at=BORN,
            roles=dict.fromkeys(self.tenants.values(), Role.VIEWER),
            trusts=tuple(map(self._trust, self.tenants.values())),
            **named,
        )
        program_id = world.apply(CreateAccount(program=program, by=by))
        standby = Standby(name=f"{name}-standby", updated_at=BORN, vm=vm_id, **named)
        return {
            "vm": vm_id,
            "recommendation": vm_id.replace("vm", "old-snapshots", 1),
            "backup": series.backups[0].id,
            "operation": world.apply(migrate),
            "image": image.id,
            "network": world.apply(CreateOvnNetwork(name=f"{name}-network", tenant=tenant, by=by)),
            "volume": world.apply(volume),
            "template": world.apply(CreateTemplate(template=template, by=by)),
            "ssh_key": world.apply(AddSshKey(key=key, by=by)),
            "standby": world.apply(CreateStandby(standby=standby, by=by)),
            "webhook": add_webhook(world, f"{name}-webhook", tenant),
            "service_account": program_id,
            "api_key": key_id_of(token_of(world, program_id, f"{name}-api-key")),
            "tenant": tenant,
        }

    def _deleted(self, name: str) -> dict[str, str]:
        """Give a tenant a deleted VM and a deleted volume; return their ids."""
        world, tenant = self.world, self.tenants[name]
        vm = world.state.named(Vm, f"{name}-vm", tenant)
        volume = world.state.named(Volume, f"{name}-volume", tenant)
        assert vm is not None
        assert volume is not None
        vm_id, volume_id = world.ids.new("vm"), world.ids.new("volume")
        status = replace(vm.status, attempt=None, migration=None)
        vm = replace(vm, id=vm_id, name=f"{name}-deleted-vm", status=status)
        volume = replace(volume, id=volume_id, name=f"{name}-deleted-volume", files=(volume_id,))
        for item in (vm, volume):
            deleted = Deleted(
                id=item.id,
                tenant=tenant,
                name=item.name,
                deleted_at=BORN,
                deletion=Deletion(by=f"{name}-user", number=2),
                vm=vm if item is vm else None,
                volume=volume if item is volume else None,
                number=2,
                epoch=1,
                retention=Retention(at=BORN, epoch=1),
            )
            world.state.put(deleted, world.state.revision)
        return {"deleted_vm": vm_id, "deleted_volume": volume_id}

    def _cell(self) -> dict[str, str]:
        world = self.world
        network = Network(id="", name="lan", created_at=BORN, updated_at=BORN, bridge="br0")
        flavor = Flavor(id="", name="small", created_at=BORN, vcpus=1, memory_mib=64)
        prices = PriceList(id="", name="2999", created_at=BORN, first_month="2999-01", currency="X")
        rule = PlacementRule(id="", name="all", created_at=BORN, expression="true", message="no")
        pool = Pool(id="", name="tank", created_at=BORN, updated_at=BORN, directory="/srv/tank")
        silence = Silence(id="", name="all", created_at=BORN, until=BORN, match={})
        url, start = "syslog://logs.example.com", Position(0, BORN)
        sink = EventSink(
            id="", name="logs", created_at=BORN, url=url, type=SinkType.SYSLOG, start=start
        )
        route = AlertRoute(id="", name="all", created_at=BORN)
        world.apply(FireAlerts(alerts=(ALERT,), by=SYSTEM))
        token = MakeJoinToken(
            id="join-1", sha256="", nodes=(), needs_approval=False, lifetime_s=600.0, by=SYSTEM
        )
        world.apply(token)
        world.state.put(
            Admission(
                id="n2",
                address="10.0.0.3",
                approved=False,
                key_sha256="",
                token="join-1",
                created_at=BORN,
            ),
            world.state.revision,
        )
        world.state.put(VAULT, world.state.revision)
        add_import(world)
        world.apply(ChangeCatalog(add=BUILT_IN[0], by=SYSTEM))
        somebody = self._person("somebody", {}, "blue-group")
        for tenant in self.tenants.values():
            world.apply(SetRole(account_id=somebody, tenant=tenant, role=Role.VIEWER, by=SYSTEM))
        plan = BackupPlan(id="", name="all", created_at=BORN, targets=(TARGET.id,))
        return {
            **add_cloud(world),
            **add_rules(world, self.ids["red"]["vm"]),
            "cell": "rome",
            "peer": _peer(world),
            "rebalance": world.apply(_REBALANCE),
            "maintenance_run": _maintenance_run(world),
            "selftest": world.apply(_selftest()),
            "vault": VAULT.id,
            "entry": BUILT_IN[0].name,
            "import_source": SOURCE.id,
            "import": COPIED.id,
            "backup_target": world.apply(CreateBackupTarget(target=TARGET, by=SYSTEM)),
            "backup_plan": world.apply(CreateBackupPlan(plan=plan, by=SYSTEM)),
            "node": self.nodes[0],
            "network": world.apply(CreateNetwork(network=network, by=SYSTEM)),
            "flavor": world.apply(CreateFlavor(flavor=flavor, by=SYSTEM)),
            "price_list": world.apply(CreatePriceList(price_list=prices, by=SYSTEM)),
            "placement_rule": world.apply(AddPlacementRule(rule=rule, by=SYSTEM)),
            "pool": world.apply(CreatePool(pool=pool, by=SYSTEM)),
            "silence": world.apply(AddSilence(silence=silence, by=SYSTEM)),
            "alert": ALERT.id,
            "event_sink": world.apply(CreateSink(sink=sink, by=SYSTEM)),
            "alert_route": world.apply(CreateAlertRoute(route=route, by=SYSTEM)),
            "user": somebody,
            "identity_provider": self.provider,
            "token": "join-1",
            "name": "n2",
            "kind": "node",
            "session": "current",
            "disk": "root",
            "nic": "lan",
            "snapshot": "first",
        }

    def _roles(self, roles: dict[str, Role]) -> dict[str, Role]:
        return {self.tenants.get(tenant, WHOLE_CLUSTER): role for tenant, role in roles.items()}


def make_user(world: World, name: str, roles: dict[str, Role]) -> str:
    """Create a user with roles by tenant id, and return the user's id."""
    user = User(id="", name=name, created_at=BORN, updated_at=BORN, roles={})
    user_id = world.apply(CreateAccount(user=user, by=SYSTEM))
    for tenant, role in roles.items():
        world.apply(SetRole(account_id=user_id, tenant=tenant, role=role, by=SYSTEM))
    return user_id


def add_webhook(world: World, name: str, tenant: str) -> str:
    url = f"https://{name}.example.com/in"
    webhook = Webhook(
        id="", name=name, tenant=tenant, created_at=BORN, url=url, start=Position(0, BORN)
    )
    sealed = with_secret(world.context.encryptor, webhook, WebhookSecret(url=url, key=b"key"))
    return world.apply(CreateWebhook(webhook=sealed, by=SYSTEM))


def key_id_of(token: str) -> str:
    return parse_token(token).id


def token_of(world: World, account_id: str, name: str = "", tenant: str = "") -> str:
    """Give an account an API key, which a ``tenant`` limits, and return its token."""
    token = Token(world.ids.new("key"), SECRET)
    key = world.key(token.id, principal="", role="", owner=account_id, name=name, tenant=tenant)
    world.state.put(key, world.state.revision)
    return str(token)
