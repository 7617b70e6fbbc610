"""Tests that a client's copy of all objects stays right while it is cut off again and again."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.api import stream
from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.node.nodes import ReportInventory, SetCordon, SetNodeState
from controlplane.commands.resources.flavors import CreateFlavor, DeleteFlavor
from controlplane.commands.resources.images import DeleteImage, RegisterImage
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.resources.shares import SetShare
from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.transaction import Command
from controlplane.commands.vm.attempts import NotePlacement
from controlplane.commands.vm.vms import ActOnVm, CreateVm, DeleteVm
from controlplane.features.alerts.commands.alerts import FireAlerts, ResolveAlerts
from controlplane.features.alerts.commands.silences import AddSilence, EndSilence
from controlplane.services.roles import IN_TENANT
from shared.derived.states import VmAction
from shared.errors import NovacronError
from shared.model import BootSpec, NicSpec, NodeState, VmSpec
from shared.records.alerts import Silence
from shared.records.flavors import Flavor
from shared.records.identity import Role, Tenant
from shared.records.networks import Network
from tests.worlds.api.object_mirror import Caller, FollowingReplica, Mirror
from tests.worlds.api.tenant_world import ALERT, make_user, token_of
from tests.worlds.api.world import BORN, SYSTEM, World, inventory

STEPS = 150
KINDS = (
    *(
        "vm",
        "node",
        "operation",
        "alert",
        "image",
        "volume",
        "network",
        "flavor",
        "template",
        "ssh-key",
    ),
    *("tenant", "user", "service-account", "placement-rule", "silence", "alert-route"),
)


class Workload:
    """Changes objects of all kinds in two tenants at random, some of them without an event."""

    def __init__(self, world: World, rng: random.Random) -> None:
        self.world = world
        self.rng = rng
        tenant = Tenant(id="", name="red", created_at=BORN, updated_at=BORN)
        self.red = world.apply(CreateTenant(tenant=tenant, by=SYSTEM))
        self.nodes = [world.join(name) for name in ("n1", "n2")]
        network = Network(id="", name="lan", created_at=BORN, updated_at=BORN)
        world.apply(CreateNetwork(network=network, by=SYSTEM))
        self.number = 0

    def change(self) -> None:
        """Make one change, or none if the cluster does not allow it now."""
        changes: list[Callable[[], object]] = [
            *[self._create_vm] * 3,
            *[self._run_vm] * 3,
            *(self._end_vm, self._note, self._act, self._node, self._inventory),
            *(self._flavor, self._image, self._share, self._volume, self._alert, self._silence),
        ]
        self.number += 1
        with suppress(NovacronError):
            self.rng.choice(changes)()

    def _tenant(self) -> str:
        return self.rng.choice(("default", self.red))

    def _apply(self, command: Command[str]) -> str:
        return self.world.apply(command)

    def _vm(self) -> str:
        return self._one_of(self.world.state.vms)

    def _one_of(self, ids: Iterable[str]) -> str:
        return self.rng.choice(sorted(ids) or ["none"])

    def _create_vm(self) -> None:
        spec = VmSpec(
            vcpus=1,
            memory_mib=64,
            boot=BootSpec(kernel="tiny-kernel"),
            nics=(NicSpec(network="lan"),),
        )
        name = f"vm{self.number}"
        self._apply(CreateVm(name=name, tenant=self._tenant(), labels={}, spec=spec, by=SYSTEM))

    def _run_vm(self) -> None:
        self.world.run(self._vm(), self.rng.choice(self.nodes))

    def _end_vm(self) -> None:
        self._apply(DeleteVm(vm_id=self._vm(), by=SYSTEM))

    def _note(self) -> None:
        self.world.apply(NotePlacement(vm_id=self._vm(), message=f"reason {self.number}"))

    def _act(self) -> None:
        action = self.rng.choice((VmAction.STOP, VmAction.START, VmAction.PAUSE))
        self._apply(ActOnVm(vm_id=self._vm(), action=action, by=SYSTEM, deadline_s=60.0))

    def _node(self) -> None:
        node_id = self.rng.choice(self.nodes)
        state = self.rng.choice((NodeState.READY, NodeState.SILENT))
        self.world.apply(SetNodeState(node_id=node_id, state=state, by=SYSTEM))
        cordoned = self.rng.random() < 0.5
        self._apply(SetCordon(node_id=node_id, cordoned=cordoned, reason="", by=SYSTEM))

    def _inventory(self) -> None:
        networks = self.rng.choice((("lan",), ()))
        found = inventory(networks=networks, cpus=self.rng.randint(1, 8))
        node_id = self.rng.choice(self.nodes)
        self.world.apply(ReportInventory(node_id=node_id, inventory=found, foreign_domains=()))

    def _alert(self) -> None:
        alert = replace(
            ALERT, id=f"alert-{self.rng.randrange(3)}", labels={"node": self._node_name()}
        )
        if self.rng.random() < 0.5:
            self.world.apply(FireAlerts(alerts=(alert,), by=SYSTEM))
        else:
            self.world.apply(ResolveAlerts(ids=(alert.id,), by=SYSTEM))

    def _silence(self) -> None:
        silences = [each.record.id for each in self.world.state.all_of(Silence)]
        if silences and self.rng.random() < 0.5:
            self._apply(EndSilence(silence_id=self._one_of(silences), by=SYSTEM))
        until, match = BORN + timedelta(days=1), {"node": self._node_name()}
        silence = Silence(id="", name="", created_at=BORN, until=until, match=match)
        self._apply(AddSilence(silence=silence, by=SYSTEM))

    def _node_name(self) -> str:
        return self.rng.choice(("n1", "n2"))

    def _flavor(self) -> None:
        flavors = sorted(self.world.state.flavors)
        if flavors and self.rng.random() < 0.5:
            self._apply(DeleteFlavor(flavor_id=self._one_of(flavors), by=SYSTEM))
        flavor = Flavor(id="", name=f"f{self.number}", created_at=BORN, vcpus=1, memory_mib=64)
        self._apply(CreateFlavor(flavor=flavor, by=SYSTEM))

    def _image(self) -> None:
        images = sorted(self.world.state.images)
        if images and self.rng.random() < 0.4:
            self._apply(DeleteImage(image_id=self._one_of(images), by=SYSTEM))
        image = RegisterImage(
            id=self.world.ids.new("image"),
            name=f"i{self.number}",
            tenant=self._tenant(),
            source="",
            importer="",
            sha256="",
            by=SYSTEM,
        )
        self.world.apply(image)

    def _share(self) -> None:
        kind = self.rng.choice(("image", "flavor"))
        state = self.world.state
        object_id = self._one_of(state.images if kind == "image" else state.flavors)
        tenants = self.rng.choice((None, (), (self.red,), ("default",)))
        self._apply(SetShare(kind=kind, object_id=object_id, tenants=tenants, by=SYSTEM))

    def _volume(self) -> None:
        volume = CreateVolume(
            name=f"v{self.number}",
            tenant=self._tenant(),
            size_gib=1,
            pool="default",
            protected=False,
            by=SYSTEM,
        )
        self._apply(volume)


def callers(world: World, red: str) -> list[Caller]:
    viewer = token_of(world, make_user(world, "ada", {red: Role.VIEWER}))
    readable = {each.removesuffix("s:read") for each in IN_TENANT[Role.VIEWER]}
    own = tuple(kind for kind in KINDS if kind in readable)
    return [
        Caller(world.token, "*", KINDS),
        Caller(world.token, "default", KINDS),
        Caller(viewer, "red", own),
    ]


@pytest.mark.parametrize("who", range(3))
@pytest.mark.parametrize("seed", range(4))
async def test_a_copy_is_right_after_every_cut(
    who: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client reads some of the frames, is cut off, and continues at either replica."""
    monkeypatch.setattr(stream, "GROUP_S", 0.0)
    # Each frame is a part of its own, so that a cut can come after any of them.
    monkeypatch.setattr(stream, "PART_BYTES", 1)
    world, rng = World(), random.Random(seed)
    work = Workload(world, rng)
    mirror = Mirror(world, callers(world, work.red)[who])
    other = FollowingReplica(world)
    apps = [world.app(), other.app]
    await mirror.begin(apps[0])
    reader = mirror.follow(apps[0])
    cuts = 0
    for _ in range(STEPS):
        work.change()
        if rng.random() < 0.3:
            other.catch_up()
        if rng.random() < 0.5:
            continue
        frames = await reader.frames()
        is_cut = rng.random() < 0.4
        must_list = False
        for frame in frames[: rng.randint(0, len(frames))] if is_cut else frames:
            must_list = mirror.take(frame) or must_list
        if must_list:
            other.catch_up()
            await mirror.begin(apps[0])
        cuts += is_cut
        if is_cut or must_list:
            reader.leave()
            await reader.task
            reader = mirror.follow(rng.choice(apps))
            other.catch_up()
    other.catch_up()
    must_list = False
    for frame in await reader.frames():
        must_list = mirror.take(frame) or must_list
    if must_list:
        await mirror.begin(apps[0])
    expected, _ = await mirror.listed(apps[0])
    assert {key: mirror.rows.get(key) for key in expected} == expected
    # An operation that has ended stays; all else is gone.
    assert mirror.rows.keys() == expected.keys()
    assert mirror.listings < cuts / 2, "most cuts need no other list"
    reader.leave()
    await reader.task


def test_the_workload_reaches_every_kind_of_change() -> None:
    world = World()
    work = Workload(world, random.Random(1))
    for _ in range(STEPS * 2):
        work.change()
    kinds = {getattr(entry, "kind", "") for entry in world.state.history.values()}
    assert {"vm.created", "vm.running", "node.silent", "image.shared", "flavor.deleted"} <= kinds
