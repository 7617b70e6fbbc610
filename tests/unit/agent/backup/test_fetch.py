"""Tests how a node makes volumes of disks that a vault offers, on a simulated one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from agent.backup.fetch import DiskFetches
from agent.hypervisor.restores import short_name
from agent.storage import disk_copy
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorError, Unauthenticated, Unavailable
from shared.journals.backups import RestoredDisk
from shared.messages.backup_orders import BackupJobState, EndFetching, FetchDisks, FollowDisks
from shared.messages.protocol import Intent
from shared.messages.vault import Stage, VaultPlace
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.guest_requests import GuestRequest, RequestKind
from shared.text.units import GIB
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock

PLACE = VaultPlace(name="v1", address="v1:8446")
ROOT, DATA = volume_name(VM, "root"), volume_name(VM, "data")
OLD = PoolFile(pool="default", name=ROOT)
NEW = PoolFile(pool="default", name=ROOT.replace(".qcow2", "+1.qcow2"))
DISK = RestoredDisk(disk="root", pool="default", file=ROOT, size_gib=1)
ORDER = FetchDisks(work="w-1", vm=VM, disks=(DISK,), vault=PLACE, tokens={"root": "t-root"})
FOLLOW = FollowDisks(work="w-1", vm=VM, disks=(DISK,), vault=PLACE, tokens={"root": "t-root"})
END = EndFetching(work="w-1", vm=VM, disks=(DISK,))
BLOCKS = {0: 7, 900: 8}
GIVEN: dict[str, Any] = {"spec": spec(disks=(DiskSpec(name="root", size_gib=1),)), "has_run": True}
STARTS = GIVEN | {"disks": DiskState(lazy=("root",))}
FOLLOWS = GIVEN | {
    "disks": DiskState(
        change=1,
        files=(DiskFiles(disk="root", files=(NEW.name,)),),
        discarded=(OLD,),
        lazy=("root",),
    ),
    "disks_change": True,
}


class OneVault:
    """Offers the same content for each token that it knows."""

    def __init__(self) -> None:
        self.tokens = {"t-root", "t-data"}
        self.is_away = False

    def fetch(self, place: VaultPlace, token: str) -> Mapping[int, int]:
        if self.is_away:
            raise Unavailable("the vault does not answer")
        if token not in self.tokens:
            raise Unauthenticated("the vault does not know the token")
        return BLOCKS

    def save(self, *arguments: Any) -> Any:
        raise Unavailable("it takes no backups")


class World:
    """An agent's node, its vault, and the part that is tested."""

    def __init__(self, it: Node) -> None:
        self.it = it
        self.vault = it.state.fabric.vaults = OneVault()
        self.renew()

    def renew(self) -> None:
        """Begin with the parts of an agent that has just started."""
        it = self.it
        self.fetches = DiskFetches(
            it.driver,
            it.driver.restores,
            it.exports,
            it.vms.disks.changes.following,
            it.vms.markers,
            it.agent.may_use,
            it.vms.queue.add,
        )

    async def until_done(self, order: FetchDisks = ORDER) -> BackupJobState:
        for _ in range(60):
            work = await self.fetches.fetch(order)
            if work.stage in (Stage.DONE, Stage.FAILED):
                return work
            await asyncio.sleep(1)
        raise TimeoutError(f"still {work.stage}")

    def seen(self, file: PoolFile) -> Mapping[int, int]:
        return self.it.state.storage.read(file)


@asynccontextmanager
async def backed_up() -> AsyncIterator[World]:
    async with node() as it:
        made = World(it)
        yield made
        await made.fetches.close()


async def test_disks_are_fetched_one_after_the_other_and_their_relays_end() -> None:
    async with backed_up() as world:
        data = replace(DISK, disk="data", file=DATA, size_gib=2)
        order = replace(ORDER, disks=(DISK, data), tokens={"root": "t-root", "data": "t-data"})
        await world.fetches.fetch(order)
        await asyncio.sleep(0.1)
        begun = await world.fetches.fetch(order)
        assert (begun.stage, begun.bytes_total) == (Stage.WORKING, 3 * GIB)
        assert await world.it.driver.volumes("default") == (ROOT,)
        done = await world.until_done(order)
        assert (done.stage, done.bytes_done) == (Stage.DONE, 3 * GIB)
        assert world.seen(OLD) == world.seen(replace(OLD, name=DATA)) == BLOCKS
        assert world.it.state.fabric.exports == {}


async def test_a_fetch_that_is_given_up_leaves_nothing() -> None:
    async with backed_up() as world:
        await world.fetches.fetch(ORDER)
        await asyncio.sleep(0.1)
        for _ in range(2):
            assert (await world.fetches.end(END)).stage is Stage.DONE
        assert await world.it.driver.volumes("default") == ()
        assert world.it.state.fabric.exports == {}
        assert (await world.until_done()).stage is Stage.DONE, "it can begin anew"


async def test_a_vault_that_breaks_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    async with backed_up() as world:
        world.vault.is_away = True
        monkeypatch.setattr(world.it.exports, "fault", lambda name: "connection refused")
        failed = await world.until_done()
        assert failed.stage is Stage.FAILED
        assert failed.problem is not None
        assert failed.problem.detail == (
            "disk 'root' cannot be read from vault 'v1' at v1:8446: connection refused"
        )


async def test_an_agent_that_has_restarted_asks_for_the_token_again() -> None:
    async with backed_up() as world:
        unknown = await world.fetches.fetch(replace(ORDER, tokens={}))
        assert unknown.stage is Stage.FAILED
        assert (await world.until_done()).stage is Stage.DONE
        assert (await world.fetches.fetch(replace(ORDER, tokens={}))).stage is Stage.DONE


async def test_a_pool_is_never_filled(monkeypatch: pytest.MonkeyPatch) -> None:
    async with backed_up() as world:
        free = [100 * GIB, GIB]

        async def free_bytes(pool: str) -> int:
            return free.pop(0) if len(free) > 1 else free[0]

        monkeypatch.setattr(world.it.driver.restores, "free_bytes", free_bytes)
        monkeypatch.setattr(disk_copy, "SPACE_CHECK_PERIOD_S", 0.1)
        failed = await world.until_done()
        assert failed.problem is not None
        assert "1.0 GiB free, and 2 GiB must stay free" in failed.problem.detail


async def test_fetched_disk_is_never_deleted_once_its_guest_has_started() -> None:
    """An order may come late, from a leader that another one has replaced."""
    async with backed_up() as world:
        assert (await world.until_done()).stage is Stage.DONE
        await world.it.wants(**GIVEN)
        for intent in (Intent.RUN, Intent.STOP):
            await world.it.wants(**GIVEN, revision=20 + len(intent.value), intent=intent)
            assert (await world.fetches.end(END)).stage is Stage.FAILED
            late = await world.until_done(replace(ORDER, work="w-late"))
            assert late.stage is Stage.FAILED
            assert world.seen(OLD) == BLOCKS


async def started(world: World) -> None:
    """Start the VM from its backup."""
    assert (await world.until_done(replace(ORDER, lazily=True))).stage is Stage.DONE
    report = await world.it.wants(**STARTS)
    assert report.power is ObservedPower.RUNNING
    world.it.state.storage.write(OLD, 5, 55)


async def test_a_guest_starts_at_once_and_its_disk_follows() -> None:
    async with backed_up() as world:
        await started(world)
        assert (await world.fetches.follow(FOLLOW)).stage is Stage.WORKING
        report = await world.it.wants(**FOLLOWS, revision=11)
        assert (report.disk_change, report.power) == (1, ObservedPower.RUNNING)
        assert await world.it.driver.volumes("default") == (NEW.name,)
        assert world.seen(NEW) == BLOCKS | {5: 55}
        done = await world.fetches.follow(FOLLOW)
        assert (done.stage, done.bytes_done) == (Stage.DONE, GIB)
        assert world.it.state.fabric.exports == {}


@pytest.mark.parametrize("call", ["begin_copy", "pause", "switch_to_copy", "resume"])
@pytest.mark.parametrize("power_is_lost", [False, True])
async def test_an_agent_may_die_at_any_moment(call: str, power_is_lost: bool) -> None:
    """Whatever happens, the guest goes on with all that it has written."""
    async with backed_up() as world:
        await started(world)
        it = world.it
        it.hooks.hold_after[call] = asyncio.Event()
        await it.wants(**FOLLOWS, revision=11)
        await it.stop_agent()
        it.hooks.hold_after.clear()
        written = it.state.domains[VM].disks["vda"]
        generation = 1
        if power_is_lost:
            it.state.reboot()
            generation = 2
        elif call == "resume":
            it.state.storage.write(written, 6, 66)
        await it.start_agent("boot-2" if power_is_lost else "boot-1")
        world.renew()
        boot = {"generation": generation, "boot_id": "boot-2" if power_is_lost else "boot-1"}
        it.agent.take(desired(**FOLLOWS, revision=12, **boot))
        await world.fetches.follow(FOLLOW)
        await asyncio.sleep(60)
        assert it.reports[-1].disk_change == 1
        assert it.power() is ObservedPower.RUNNING
        assert it.state.domains[VM].disks["vda"] == NEW
        assert it.fence.facts(VM).complete_files == (NEW.name,)
        expected = BLOCKS | {5: 55}
        if call == "resume" and not power_is_lost:
            expected[6] = 66
        assert world.seen(NEW) == expected


async def test_a_guest_never_resumes_in_an_unrecorded_file() -> None:
    async with backed_up() as world:
        await started(world)
        it = world.it
        it.hooks.hold_after["switch_to_copy"] = asyncio.Event()
        await it.wants(**FOLLOWS, revision=11)
        await it.stop_agent()
        it.hooks.hold_after.clear()
        assert (it.power(), it.fence.facts(VM).complete_files) == (ObservedPower.PAUSED, ())
        resume = it.state.domains[VM].resume
        recorded: list[tuple[str, ...]] = []

        def note_and_resume() -> None:
            recorded.append(it.fence.facts(VM).complete_files)
            resume()

        it.state.domains[VM].resume = note_and_resume  # type: ignore[method-assign]
        await it.start_agent()
        await it.wants(**FOLLOWS, revision=12)
        assert recorded == [(NEW.name,)]


async def test_a_paused_guest_stays_paused_while_its_disk_follows() -> None:
    async with backed_up() as world:
        await started(world)
        report = await world.it.wants(**FOLLOWS, revision=11, intent=Intent.PAUSE)
        assert (report.disk_change, report.power) == (1, ObservedPower.PAUSED)
        assert world.seen(NEW) == BLOCKS | {5: 55}


async def test_a_guest_that_is_asked_to_shut_down_is_resumed_in_a_recorded_file(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with backed_up() as world:
        await started(world)
        it = world.it
        it.hooks.hold_after["switch_to_copy"] = asyncio.Event()
        await it.wants(**FOLLOWS, revision=11)
        await it.stop_agent()
        it.hooks.hold_after.clear()
        await it.start_agent()
        shut_down = it.driver.shutdown
        recorded: list[tuple[str, ...]] = []

        async def note_and_shut_down(*arguments: Any, **options: Any) -> None:
            recorded.append(it.fence.facts(VM).complete_files)
            await shut_down(*arguments, **options)

        monkeypatch.setattr(it.driver, "shutdown", note_and_shut_down)
        request = GuestRequest(number=1, kind=RequestKind.SHUTDOWN, generation=1, deadline_s=60)
        report = await it.wants(**FOLLOWS, revision=12, intent=Intent.STOP, request=request)
        assert recorded == [(NEW.name,)]
        assert report.power is ObservedPower.SHUT_OFF


async def test_a_vm_can_be_deleted_although_its_vault_is_gone() -> None:
    async with backed_up() as world:
        await started(world)
        world.vault.is_away = True
        report = await world.it.wants(**FOLLOWS, revision=11, intent=Intent.REMOVE)
        assert report.removed
        assert await world.it.driver.volumes("default") == ()
        assert world.it.state.fabric.exports == {}


async def test_a_start_waits_for_the_relay_and_a_reason_is_told() -> None:
    """After a boot of the node its relays are gone; the leader's next order brings them back."""
    async with backed_up() as world:
        await started(world)
        it = world.it
        it.state.guest_crashes(VM)
        it.state.fabric.exports.clear()
        await it.wants(**FOLLOWS, revision=11, generation=2)
        assert it.power() is not ObservedPower.RUNNING
        await world.fetches.follow(replace(FOLLOW, tokens={"root": "t-unknown"}))
        await it.later()
        waiting = await world.fetches.follow(replace(FOLLOW, tokens={"root": "t-unknown"}))
        assert waiting.problem is not None
        await world.fetches.follow(FOLLOW)
        await asyncio.sleep(60)
        assert it.power() is ObservedPower.RUNNING
        assert world.seen(NEW) == BLOCKS | {5: 55}


async def test_a_full_pool_stops_the_copy_and_not_the_guest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with backed_up() as world:
        await started(world)
        it, room = world.it, [False]
        free_bytes = it.driver.restores.free_bytes

        async def little_room(pool: str) -> int:
            return await free_bytes(pool) if room[0] else GIB

        monkeypatch.setattr(it.driver.restores, "free_bytes", little_room)
        report = await it.wants(**FOLLOWS, revision=11)
        assert (report.power, report.disk_change) == (ObservedPower.RUNNING, 0)
        assert report.fault is not None
        assert "must stay free" in report.fault.detail
        room[0] = True
        await asyncio.sleep(30)
        assert it.reports[-1].disk_change == 1


async def test_names_of_relays_are_short_and_differ() -> None:
    names = {short_name(file) for file in (OLD, NEW, replace(OLD, pool="shared"))}
    assert {len(name) for name in names} == {16}
    assert len(names) == 3


async def test_a_volume_elsewhere_is_refused() -> None:
    async with backed_up() as world:
        disk = replace(DISK, pool="nowhere")
        failed = await world.until_done(replace(ORDER, disks=(disk,)))
        assert failed.stage is Stage.FAILED
        with pytest.raises(HypervisorError):
            await world.it.driver.volumes("nowhere")


async def test_a_restore_that_begins_again_waits_for_no_file_of_the_first_one() -> None:
    async with backed_up() as world:
        await world.it.wants(spec=GIVEN["spec"])
        await world.it.wants(**GIVEN, revision=11, intent=Intent.STOP)
        again = PoolFile(pool="default", name=ROOT.replace(".qcow2", "+2.qcow2"))
        disks = (replace(DISK, file=again.name),)
        await world.until_done(replace(ORDER, disks=disks, lazily=True))
        state = DiskState(
            change=2,
            files=(DiskFiles(disk="root", files=(again.name,)),),
            discarded=(NEW,),
            rewound=2,
            lazy=("root",),
        )
        given = GIVEN | {"disks": state, "disks_change": True, "intent": Intent.STOP}
        assert (await world.it.wants(**given, revision=12)).disk_change == 2
