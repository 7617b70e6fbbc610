"""The owner of a tenant's key, and a tenant that keeps leaving until its key is destroyed."""

from __future__ import annotations

import random
from collections import Counter

from msgspec.structs import replace

from controlplane.features.encryption.schemas import DestructionOrder, KeyRequest, NewKey
from controlplane.features.encryption.services import keys as services
from controlplane.features.standbys.services.standbys import NewStandby, create_standby
from controlplane.features.standbys.services.starts import StandbyStartOrder, start_from_standby
from controlplane.features.undelete.services.requests import purge_vm, purge_volume
from controlplane.services.context import Scope
from controlplane.services.identity.tenants import NewTenant, create_tenant
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.requests import DryRunQuery
from controlplane.services.vm.volumes import VOLUMES, VolumePatch, change_volume
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition
from shared.model import BootSpec, DiskSpec, Vm, VmSpec
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.encryption.key_server import TOKENS
from tests.sim.encryption.witness import KeyWitness
from tests.sim.observers.replay import Replay
from tests.sim.workloads.people import call
from tests.worlds.api.key_server import URL

LEAVER = "leaver"
KEY_SERVER_SHARE = 0.5
RESTORE_SHARE = 0.1
# Of the leaver's steps, those in which it gives its VM up, however far that has come.
IMPATIENT_SHARE = 0.04
SPEC = VmSpec(
    vcpus=1,
    memory_mib=128,
    boot=BootSpec(kernel="tiny-kernel"),
    disks=(DiskSpec(name="root", size_gib=1, pool="default"),),
)


class KeyOwner(Client):
    def __init__(
        self,
        cluster: SimCluster,
        replay: Replay,
        rng: random.Random,
        name: str,
        outcomes: Counter[str],
    ) -> None:
        super().__init__(cluster, replay, random.Random(rng.getrandbits(64)), f"keys-of-{name}-")
        self.outcomes = outcomes
        self._name = name
        self._deleted_volumes: set[str] = set()

    async def create_key(self) -> None:
        server = self._at_server() if self._rng.random() < KEY_SERVER_SHARE else KeyRequest()
        request = NewKey(kms=server.kms, token=server.token, without_backup=True)
        await self.attempt("create key", call(services.create_key, self._name, request))

    async def rewrap_key(self) -> None:
        await self.attempt("set key", call(services.set_key, self._name, self._at_server()))

    async def destroy_key(self) -> None:
        order = DestructionOrder(confirm=self._name)
        await self.attempt("destroy key", call(services.destroy_key, self._name, order))

    async def restore_key(self) -> None:
        await self.attempt("restore key", call(services.restore_key, self._name))

    async def delete_volume(self, volume_id: str) -> None:
        self._deleted_volumes.add(volume_id)
        patch = VolumePatch(protected=False)
        await self.attempt("unprotect volume", call(change_volume, volume_id, patch))
        await self.attempt("delete volume", call(delete_item, VOLUMES, volume_id))

    def _at_server(self) -> KeyRequest:
        return KeyRequest(kms=URL, token=self._rng.choice(TOKENS))


class Leaver(KeyOwner):
    """Starts a VM from its standby, and then deletes the VM, the deleted VM and the salvaged volume
    one by one. Before each step it asks for the destruction of its key.
    """

    async def step(self, witness: KeyWitness) -> None:
        tenants = self._replay.teams.tenants.values()
        if not (tenant := next((t.id for t in tenants if t.name == self._name), "")):
            await self.attempt("create tenant", call(create_tenant, NewTenant(name=self._name)))
            return
        self._tenant, self._principal = tenant, replace(self._principal, scope=Scope(tenant=tenant))
        if (key := witness.key_of(tenant)) is None:
            await self.create_key()
            await self.create(self._new_name(), SPEC)
        elif key.destruction is not None and self._rng.random() < RESTORE_SHARE:
            await self.create(self._new_name(), SPEC)
            await self.restore_key()
            await self.create(self._new_name(), SPEC)
        else:
            await self.destroy_key()
            if witness.keys.get(key.id, key).destruction is None:
                await (self._use(vms[0]) if (vms := self._vms()) else self._delete_one())

    async def tidy_up(self) -> None:
        """Repeat the deletions that a restore has lost, and delete VMs that no node can take."""
        for vm in self._vms():
            waits = (placed := condition(vm, PLACED)) is not None and not placed.status
            if waits or vm.id in self._replay.decisions.given_up:
                await self.delete(vm.id)
        for volume_id in sorted(self._deleted_volumes & self._replay.volumes.keys()):
            await self.delete_volume(volume_id)

    def _new_name(self) -> str:
        return f"{LEAVER}-{self._rng.getrandbits(24)}"

    def _vms(self) -> list[Vm]:
        vms = self._replay.vms.values()
        return [vm for vm in vms if vm.name.startswith(LEAVER) and not vm.deleting]

    async def _use(self, vm: Vm) -> None:
        series = [series for series in self._replay.series.values() if series.vm == vm.id]
        if vm.status.standby_start is not None or self._rng.random() < IMPATIENT_SHARE:
            await self.delete(vm.id)
        elif not series:
            new = NewStandby(name=vm.name, vm=vm.id, every_s=20)
            await self.attempt("create standby", call(create_standby, new))
        elif series[0].copies:
            await self.act(vm.id, VmAction.STOP)
            start = use(start_from_standby, vm.id, StandbyStartOrder())
            await self.request("start from standby", start)

    async def _delete_one(self) -> None:
        """Purge a deleted VM or volume, or else delete a volume."""
        replay = self._replay
        deleted = [d for d in replay.kept.records.values() if d.tenant == self._tenant]
        volumes = [v.id for v in replay.volumes.values() if v.tenant == self._tenant]
        if kept := [record for record in deleted if record.purge is None]:
            purge = purge_volume if kept[0].vm is None else purge_vm
            await self.attempt(f"purge {kept[0].kind}", call(purge, kept[0].id, DryRunQuery()))
        elif volumes and not deleted:
            await self.delete_volume(volumes[0])
