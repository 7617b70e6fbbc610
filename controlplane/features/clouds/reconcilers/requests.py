"""Sends the request of an open operation to the provider.

Before each call that changes an instance, the instance is fetched by its recorded id and its tag is
compared; then ``BeginRequest`` is committed. docs/decisions/0078-clouds.md says who may die when.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from controlplane.commands.operations import ADOPT, CREATE, DELETE, RELEASE
from controlplane.crypto.encryption import Ciphertext, available
from controlplane.features.clouds.billing import Billing, instance_of
from controlplane.features.clouds.commands.progress import (
    TAG_STAYS,
    BeginRequest,
    CreationUnsent,
    FailRequest,
    RemoveCloudVm,
    RequestAccepted,
    RequestUnsent,
)
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.reconcilers.inventory import Inventory
from controlplane.features.clouds.services.vms import stay_notes, staying_disks
from controlplane.features.clouds.unanswered_starts import UnansweredStarts
from controlplane.features.clouds.user_data import user_data_of
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.problems import problem, problem_of
from shared.errors import CloudLimitExceeded, CloudNotAsked, CloudRefused, Overloaded
from shared.model import Operation, StepState, Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.accounts import USER_DATA_MAX
from shared.providers.port import (
    LOCK_TAG,
    TAG,
    CloudApi,
    Instance,
    NewInstance,
    PowerAction,
    Resource,
    ResourceType,
)
from shared.records.cloud_init import SealedSeed, Seed, owner_of
from shared.records.clouds import CREATION_ATTEMPTS_MAX, Cloud
from shared.records.price_lists import PriceList
from shared.runtime.codec import unpack

_EARLIER_ATTEMPT = "; if an earlier attempt has created an instance, that becomes a finding"


class RequestSender:
    """Makes the calls to one cloud. ``has_sent`` says whether a call has changed something."""

    def __init__(
        self, term: TermParts, cloud: Cloud, api: CloudApi, inventory: Inventory, pace: Pace
    ) -> None:
        self._term = term
        self._cloud = cloud
        self._api = api
        self._inventory = inventory
        self._pace = pace
        self.has_sent = False

    async def advance(self, operation: Operation, vm: Vm) -> None:
        """Take an operation's next step, if it is due.

        Raises CloudUnreachable, and NotFound or StateConflict if the records have changed.
        """
        if operation.kind == CREATE:
            await self._create(operation, vm)
        elif operation.kind == DELETE:
            await self._delete(operation, vm)
        elif operation.kind == RELEASE:
            await self._release(operation, vm)
        elif operation.steps[0].state is not StepState.DONE:
            try:
                await (self._adopt if operation.kind == ADOPT else self._power)(operation, vm)
            except CloudRefused as refusal:
                await self._refused(operation, refusal)

    async def _create(self, operation: Operation, vm: Vm) -> None:
        known = instance_of(vm)
        if known.id or known.launch is None or not self._inventory.is_absent(vm):
            return
        if known.launch.attempts >= CREATION_ATTEMPTS_MAX:
            detail = (
                f"cloud {self._cloud.name} has not answered {known.launch.attempts} attempts to "
                "create the instance, and lists none. Each may have created one: before you "
                f"retry, have the provider's account searched for the tag {TAG}={known.tag}"
            )
            await self._fail(operation, "outcome_unknown", detail)
            return
        earlier = _EARLIER_ATTEMPT if known.launch.attempts else ""
        try:
            # The image of a restored VM, which has no seed, has only disks that are counted.
            further = await self._api.image_disks(known.launch.image) if vm.seed else ()
        except CloudRefused as refusal:
            await self._refused(operation, refusal, earlier)
            return
        new = NewInstance(
            name=vm.name,
            tag=known.tag,
            token=vm.id,
            type=known.type,
            image=known.launch.image,
            disks_gib=known.launch.disks_gib,
            nics=known.launch.nics,
            user_data=self._user_data(vm),
            # Taken before the commit, so that it is also before any later leader's first poll.
            send_by_s=self._term.clock.boottime_s() + self._pace.send_within_s,
        )
        try:
            await self._term.applier.submit(
                BeginRequest(operation_id=operation.id, image_disks=further)
            )
        except CloudLimitExceeded as excess:
            await self._fail(operation, excess.code, f"{excess}{earlier}")
            return
        try:
            instance_id = await self._api.create(new)
        except CloudRefused as refusal:
            await self._term.applier.submit(CreationUnsent(vm_id=vm.id))
            await self._refused(operation, refusal, earlier)
        except (CloudNotAsked, Overloaded):
            await self._term.applier.submit(CreationUnsent(vm_id=vm.id))
            raise
        else:
            await self._accepted(operation, instance_id)

    def _user_data(self, vm: Vm) -> bytes:
        """A restored VM gets none: cloud-init would run the original's again."""
        if vm.seed is None:
            return b""
        stored = self._term.state.find(SealedSeed, vm.seed)
        assert stored is not None, "a VM keeps its seed until it has an instance"
        encrypted, owner = Ciphertext(stored.key_id, stored.sealed), owner_of(stored.id, vm.tenant)
        encryptor = available(self._term.encryptor, "cloud-init data")
        seed = unpack(encryptor.decrypt(encrypted, owner), Seed)
        return user_data_of(seed, USER_DATA_MAX[self._cloud.provider])

    async def _adopt(self, operation: Operation, vm: Vm) -> None:
        known, found = instance_of(vm), await self._inventory.fetch(self._api, vm)
        if found is None or found.is_ending or found.tags.get(TAG) == known.tag:
            return
        tag, cluster = found.tags.get(TAG, ""), known.tag.removesuffix(vm.id)
        if tag and not tag.startswith(cluster):
            await self._fail(operation, "adopted_elsewhere", "another cluster has just adopted it")
            return
        await self._begin(operation)
        await self._api.set_tag(found.id, known.tag)
        await self._accepted(operation)

    async def _power(self, operation: Operation, vm: Vm) -> None:
        action = PowerAction(operation.kind.removeprefix("vm."))
        if action is PowerAction.REBOOT and operation.steps[0].state is StepState.RUNNING:
            detail = "the provider's answer was lost, and a reboot is not repeated: check the guest"
            await self._fail(operation, "outcome_unknown", detail)
            return
        found = await self._inventory.fetch(self._api, vm)
        if found is None or not await self._is_ours(operation, vm, found):
            return
        if found.stop_loses and action in (PowerAction.SHUTDOWN, PowerAction.STOP):
            detail = f"a stop would lose {found.stop_loses}"
            await self._fail(operation, "unsupported_at_cloud", detail)
            return
        if action is PowerAction.START and LOCK_TAG in found.tags:
            detail = (
                "the instance was imported, and its VM may be running: if it is not, remove the "
                f"tag {LOCK_TAG} at the provider"
            )
            await self._fail(operation, "state_conflict", detail)
            return
        send_by_s = self._term.clock.boottime_s() + self._pace.send_within_s
        await self._begin(operation)
        try:
            with self._tracked(action, found.id):
                await self._api.power(found.id, action, send_by_s)
        except (CloudNotAsked, Overloaded):
            await self._term.applier.submit(RequestUnsent(operation_id=operation.id))
            raise
        await self._accepted(operation)

    def _tracked(
        self, action: PowerAction, instance_id: str
    ) -> contextlib.AbstractContextManager[None]:
        """Keep track of a start apart from its operation, which a stop may supersede."""
        if action is not PowerAction.START:
            return contextlib.nullcontext()
        starts = self._term.ports[UnansweredStarts]
        return starts.sending(self._cloud.id, instance_id, self._pace.settle_s)

    async def _delete(self, operation: Operation, vm: Vm) -> None:
        known, request = instance_of(vm), operation.steps[0].state
        if not known.id:
            if known.state is InstanceState.GONE or self._inventory.is_absent(vm):
                await self._term.applier.submit(RemoveCloudVm(operation_id=operation.id))
            return
        # One denial is enough, unless the provider may merely not know a new instance yet.
        age_s = (self._term.clock.now() - vm.created_at).total_seconds()
        is_sent = request is StepState.DONE and age_s >= self._pace.new_gone_after_s
        was_deleted = is_sent or known.state in (InstanceState.TERMINATING, InstanceState.GONE)
        found = await self._inventory.fetch(self._api, vm, was_deleted=was_deleted)
        if found is not None and not found.is_ending:
            if request is not StepState.DONE or self._is_overdue(operation):
                await self._terminate(operation, vm, found)
        elif (now := self._term.state.find(Vm, vm.id)) and not instance_of(now).exists:
            await self._confirm_disks(operation, now)

    def _is_overdue(self, operation: Operation) -> bool:
        """Return whether an accepted deletion has had no effect for so long that it is repeated."""
        waited = self._term.clock.now() - (operation.steps[0].at or operation.created_at)
        return abs(waited.total_seconds()) >= self._pace.retry_max_s

    async def _terminate(self, operation: Operation, vm: Vm, found: Instance) -> None:
        if not await self._is_ours(operation, vm, found):
            return
        staying = staying_disks(found.disks)
        try:
            if found.public_addresses:
                staying += _addresses_of(found, (await self._api.resources()).items)
            await self._begin(operation, self._stay_notes(staying))
            await self._api.delete(found.id)
        except CloudRefused as refusal:
            await self._refused(operation, refusal)
        else:
            await self._accepted(operation)

    async def _confirm_disks(self, operation: Operation, vm: Vm) -> None:
        """Complete a deletion once the disks that go with the instance are gone, too."""
        known, is_complete = instance_of(vm), True
        # Otherwise somebody else has deleted the instance, and may have chosen to keep a disk.
        is_ours = operation.steps[0].state is not StepState.PENDING
        recorded = {disk.id: disk for disk in known.disks}
        doomed = [key for key, disk in recorded.items() if key and disk.deleted_with_vm]
        disks = [await self._api.disk(disk_id) for disk_id in doomed]
        if known.launch is not None:
            listed = (await self._api.resources()).items
            disks += [item for item in listed if item.tag == known.tag and item.id not in recorded]
        staying = staying_disks(known.disks)
        for disk in filter(None, disks):
            # A disk has no recorded id if the instance was deleted before it listed its disks.
            is_doomed = is_ours and (disk.id in recorded or "" in recorded)
            if disk.instance != known.id and (disk.instance or not is_doomed):
                staying.append(disk)
                continue
            is_complete = False
            if disk.id in recorded and disk.tag == known.tag and not disk.instance:
                await self._begin(operation)
                # A disk that the provider is already deleting is refused.
                with contextlib.suppress(CloudRefused):
                    await self._api.delete_disk(disk.id)
        if is_complete:
            notes = tuple(note for note in self._stay_notes(staying) if note not in operation.notes)
            await self._term.applier.submit(RemoveCloudVm(operation_id=operation.id, notes=notes))

    async def _release(self, operation: Operation, vm: Vm) -> None:
        notes: tuple[str, ...] = ()
        try:
            found = await self._api.instance(instance_of(vm).id)
            if found and not found.is_ending and found.tags.get(TAG) == instance_of(vm).tag:
                await self._begin(operation)
                await self._api.set_tag(found.id, None)
        except CloudRefused as refusal:
            notes = (f"{TAG_STAYS} ({refusal})",)
        await self._term.applier.submit(RemoveCloudVm(operation_id=operation.id, notes=notes))

    async def _is_ours(self, operation: Operation, vm: Vm, found: Instance) -> bool:
        """Return whether an instance may be changed; if it has lost its tag, fail the operation."""
        if not found.is_ending and found.tags.get(TAG) != instance_of(vm).tag:
            detail = f"the instance no longer has its tag {TAG}: restore that, or release the VM"
            await self._fail(operation, "tag_missing", detail)
            return False
        return not found.is_ending

    def _stay_notes(self, resources: list[Resource]) -> tuple[str, ...]:
        lists = (stored.record for stored in self._term.state.all_of(PriceList))
        return stay_notes(Billing(lists, self._term.clock.now()), self._cloud.name, resources)

    async def _begin(self, operation: Operation, notes: tuple[str, ...] = ()) -> None:
        await self._term.applier.submit(BeginRequest(operation_id=operation.id, notes=notes))

    async def _accepted(self, operation: Operation, instance_id: str = "") -> None:
        self.has_sent = True
        await self._term.applier.submit(
            RequestAccepted(
                vm_id=operation.target, operation_id=operation.id, instance_id=instance_id
            )
        )

    async def _refused(self, operation: Operation, refusal: CloudRefused, more: str = "") -> None:
        fault = problem_of(CloudRefused(f"cloud {self._cloud.name} refused: {refusal}{more}"))
        await self._term.applier.submit(FailRequest(operation_id=operation.id, fault=fault))

    async def _fail(self, operation: Operation, code: str, detail: str) -> None:
        fault = problem(code, detail)
        await self._term.applier.submit(FailRequest(operation_id=operation.id, fault=fault))


def _addresses_of(instance: Instance, resources: tuple[Resource, ...]) -> Iterator[Resource]:
    addresses = (item for item in resources if item.kind is ResourceType.ADDRESS)
    return (item for item in addresses if item.instance == instance.id)
