"""Tests VMs at a cloud in a whole cluster, with the default waits and a provider that fails."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.features.clouds.checks import check_clouds, cloud_figures
from controlplane.features.clouds.reconcilers.inventory import Inventory
from controlplane.services.vm.vms import get_vm
from shared.errors import CloudLimitExceeded, CloudUnreachable, NovacronError, StateConflict
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import TAG, Resource, ResourceType
from tests.sim.bench import ADMIN
from tests.sim.cloud_bench import CHANGES, FAULTS, CloudBench, run
from tests.sim.disaster import Disaster
from tests.sim.invariants import Violation


def once(call: str, fault: str):
    faults = iter([fault])
    return lambda name: next(faults, None) if name == call else None


def findings(bench: CloudBench) -> dict[str, str]:
    return {one.code: one.detail for one in check_clouds(bench.cluster.context(), ADMIN)}


async def phase(bench: CloudBench, name: str = "web-1") -> str:
    return (await get_vm(bench.cluster.context(), ADMIN, name)).status.phase


def test_vm_is_created_stopped_started_rebooted_and_deleted_with_its_disk() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.done(bench.create())
        assert await phase(bench) == "Running"
        assert (bench.vm().status.node, bench.vm().seed) == (None, None)
        stopped = await bench.done(bench.act("shutdown"))
        assert "keeps costing 1.00 EUR a month" in stopped.notes[0]
        for action in ("start", "reboot", "stop", "delete"):
            await bench.done(bench.act(action))
        assert (bench.cloud.machines, bench.cloud.others, bench.judge.replay.vms) == ({}, {}, {})
        assert float(bench.record().spent["default"].amount) > 0

    run(story)


async def life_with(bench: CloudBench, fault: str) -> None:
    """Create, adopt, stop, release and delete VMs; the first call of each change has a fault."""
    found = bench.cloud.add("legacy")
    for call, start in (
        ("create", bench.create),
        ("set_tag", lambda: bench.adopt(found.id)),
        ("power", lambda: bench.act("shutdown")),
        ("set_tag", lambda: bench.act("release", "legacy")),
        ("delete", lambda: bench.act("delete")),
    ):
        bench.fault_of = once(call, fault)
        await bench.done(start())
        await asyncio.sleep(60 if fault == "late" else 0)
        bench.check_at_rest()
    assert list(bench.cloud.machines.values()) == [found]


@pytest.mark.parametrize("fault", FAULTS)
def test_each_change_survives_a_fault_with_one_instance_or_none(fault: str) -> None:
    run(lambda bench: life_with(bench, fault))


def test_deletion_during_an_unanswered_creation_finds_and_deletes_the_instance() -> None:
    async def story(bench: CloudBench) -> None:
        bench.fault_of = once("create", "late")
        await bench.create()
        await asyncio.sleep(5)
        await bench.done(bench.act("delete"))
        assert len(bench.cloud.created) == 1
        assert (bench.cloud.machines, bench.cloud.others) == ({}, {})

    run(story)


def test_creation_fails_after_two_unanswered_attempts_which_count_until_cleared() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.change(limits={"default": "40"})
        faults = iter(["throttled", "lost", "throttled", "throttled", "lost"])
        bench.fault_of = lambda name: next(faults, None) if name == "create" else None
        with (
            patch.object(bench.cloud, "instances", tuple),
            patch.object(bench, "_complaints", lambda before: ()),
        ):
            failed = await bench.done(bench.create(), "failed")
        assert (failed.error.code, len(bench.cloud.created)) == ("outcome_unknown", 2)
        tag = bench.cloud.created[0].tag
        assert tag in failed.error.detail
        assert tag in findings(bench)["cloud_creation_unconfirmed"]
        with pytest.raises(CloudLimitExceeded):
            await bench.create("web-2")

        for instance_id in list(bench.cloud.machines):
            bench.cloud.terminate(instance_id)
        bench.cloud.created.clear()
        await bench.change(clear_unconfirmed=(failed.target,))
        await bench.done(bench.create("web-2"))

    run(story)


@pytest.mark.parametrize("fault", ["", "killed after"])
def test_further_disks_of_an_image_count_before_any_instance_is_requested(fault: str) -> None:
    async def story(bench: CloudBench) -> None:
        bench.cloud.further_gib[bench.record().images["debian-13"]] = (400, 600)
        await bench.change(limits={"default": "190"})
        bench.fault_of = once("create", fault)
        first, second = [await bench.create(name) for name in ("web-1", "web-2")]
        await bench.done(asyncio.sleep(0, first))
        refused = await bench.done(asyncio.sleep(0, second), "failed")
        assert refused.error.code == CloudLimitExceeded.code
        assert "1000 GiB of further disks" in refused.error.detail
        assert [new.name for new in bench.cloud.created] == ["web-1"]
        bench.check_at_rest()

    run(story)


def test_refusals_end_operations_with_the_providers_message() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.done(bench.create())
        bench.cloud.protected.add(bench.vm().cloud.id)
        refused = await bench.done(bench.act("delete"), "failed")
        assert "OperationNotPermitted" in refused.error.detail
        assert await phase(bench) == "Running"

        await bench.change(images={"debian-13": "typo"})
        refused = await bench.done(bench.create("web-2"), "failed")
        assert "no t3.small can run typo" in refused.error.detail
        bench.check_at_rest()

    run(story)


def test_reboot_whose_answer_is_lost_is_not_repeated_but_a_throttled_one_is() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.done(bench.create())
        bench.fault_of = once("power", "throttled")
        await bench.done(bench.act("reboot"))
        bench.fault_of = once("power", "lost")
        assert (await bench.done(bench.act("reboot"), "failed")).error.code == "outcome_unknown"
        assert bench.calls.count("power") == 3

    run(story)


async def omitted_then_terminated(bench: CloudBench) -> None:
    await bench.done(bench.create())
    bench.cloud.unlisted.add(instance_id := bench.vm().cloud.id)
    await asyncio.sleep(200)
    await bench.until(lambda: True)
    assert await phase(bench) == "Running"
    bench.cloud.terminate(instance_id)
    await bench.until(lambda: bench.vm().cloud.state is InstanceState.GONE, 200)
    assert "does not exist" in findings(bench)["cloud_vm_fault"]
    with pytest.raises(StateConflict, match="while it is Gone"):
        await bench.act("start")
    await bench.done(bench.act("delete"))
    assert len(bench.cloud.created) == 1


def test_omitted_instance_is_fetched_and_a_terminated_one_is_never_recreated() -> None:
    run(omitted_then_terminated)


def test_instance_without_its_tag_is_left_alone_and_a_copy_is_only_reported() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.done(bench.create())
        own = bench.vm().cloud
        copy = bench.cloud.add("copy", tags={TAG: own.tag})
        bench.cloud.change(own.id, tags={})
        for action in ("stop", "delete"):
            assert (await bench.done(bench.act(action), "failed")).error.code == "tag_missing"
        await bench.until(lambda: bench.record().status.orphans)
        assert {one.id for one in bench.record().status.orphans} == {copy.id, copy.disks[0].id}
        assert "but no VM, and costs 0.80 EUR a month" in findings(bench)["cloud_orphan"]
        await bench.done(bench.act("release"))
        assert not set(CHANGES[1:]) & set(bench.calls)

    run(story)


def test_deletion_names_what_stays_and_removes_a_disk_that_the_provider_left() -> None:
    async def story(bench: CloudBench) -> None:
        found = bench.cloud.add("db", disks_gib=(8, 100), public_addresses=("203.0.113.9",))
        root, data = found.disks
        bench.cloud.change(found.id, disks=(root, replace(data, deleted_with_vm=False)))
        bench.cloud.others["eip"] = Resource(
            kind=ResourceType.ADDRESS, id="eip", name="203.0.113.9", instance=found.id
        )
        await bench.done(bench.adopt(found.id))
        assert (await bench.done(bench.act("delete", "db"))).notes[1:] == (
            f"disk {data.id} stays at the provider, and costs 10.00 EUR a month",
            "address 203.0.113.9 stays at the provider, and costs 3.60 EUR a month",
        )

        await bench.done(bench.create())
        (left,) = bench.vm().cloud.disks
        deletion = bench.act("delete")
        with patch.object(bench.cloud, "terminate", lambda i: detach(bench, i, left.id)):
            await bench.done(deletion)
        assert set(bench.cloud.others) == {data.id, "eip"}

    def detach(bench: CloudBench, instance_id: str, disk_id: str) -> None:
        del bench.cloud.machines[instance_id]
        bench.cloud.others[disk_id] = replace(bench.cloud.others[disk_id], instance="")

    run(story)


def test_deletion_keeps_and_names_disks_that_a_person_has_detached_or_kept() -> None:
    async def story(bench: CloudBench) -> None:
        for name in ("kept", "detached"):
            await bench.done(bench.create(name))
            own = bench.vm(name).cloud
            (disk,) = own.disks
            bench.cloud.others[disk.id] = replace(bench.cloud.others[disk.id], instance="")
            bench.cloud.change(own.id, disks=())
            if name == "kept":
                bench.cloud.terminate(own.id)
            _, note = (await bench.done(bench.act("delete", name))).notes
            assert note.startswith(f"disk {disk.id} stays")
        assert len(bench.cloud.others) == 2

    run(story)


def test_one_denial_after_a_throttled_deletion_does_not_remove_the_vm() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.done(bench.create())
        bench.fault_of, fetch = once("delete", "throttled"), bench.cloud.instance
        denials = iter([False, True])
        bench.cloud.instance = lambda key: None if next(denials, False) else fetch(key)
        await bench.done(bench.act("delete"))
        assert bench.cloud.machines == {}

    run(story)


@pytest.mark.parametrize("error", [CloudUnreachable("500"), KeyError("a bug")])
def test_instance_whose_calls_fail_holds_up_no_other(error: Exception) -> None:
    async def story(bench: CloudBench) -> None:
        for name in ("web-1", "web-2", "web-3"):
            await bench.done(bench.create(name))
        broken, fetch = bench.vm().cloud.id, bench.cloud.instance

        def failing(instance_id: str):
            if instance_id == broken:
                raise error
            return fetch(instance_id)

        bench.cloud.instance = failing
        bench.cloud.unlisted |= {broken} if isinstance(error, CloudUnreachable) else set()
        await bench.act("stop")
        await bench.done(bench.act("delete", "web-2"))
        await bench.done(bench.act("release", "web-3"))
        bench.check_at_rest()

    run(story)


def test_outage_keeps_vms_listed_and_a_deletion_waits_alerts_and_completes() -> None:
    async def story(bench: CloudBench) -> None:
        for name in ("web-1", "web-2"):
            await bench.done(bench.create(name))
        bench.fault_of, began = lambda name: "unsent", bench.cluster.clock.now()
        deletion = await bench.act("delete")
        await bench.until(lambda: bench.vm("web-2").cloud.as_of, 200)
        assert bench.vm("web-2").cloud.as_of <= began
        assert await phase(bench, "web-2") == "Running"
        assert (await bench.operation(deletion.id)).waits.startswith("cloud amazon does not answer")
        bench.cluster.skip(3600)
        await asyncio.sleep(10)
        figures = cloud_figures(bench.cluster.context())
        assert figures["novacron_cloud_deletions_stuck"] == {("amazon",): 1}
        bench.fault_of = lambda name: None
        await bench.done(bench.operation(deletion.id))
        assert (bench.vm("web-2").cloud.as_of, findings(bench)) == (None, {})

        bench.fault_of = lambda name: "unsent"
        await bench.act("delete", "web-2")
        assert "keeps the tag" in (await bench.done(bench.act("release", "web-2"))).notes[-1]

    run(story)


def test_restored_cluster_changes_nothing_until_it_is_told_and_repeats_no_request() -> None:
    async def story(bench: CloudBench) -> None:
        await bench.done(bench.create())
        bench.fault_of = lambda name: "throttled"
        await bench.act("delete")
        await bench.create("web-2")
        disaster = Disaster(bench)
        backup, tag = await disaster.back_up(), bench.vm("web-2").cloud.tag
        await disaster.lose_etcd()
        made = bench.cloud.add("web-2", tags={TAG: tag})
        bench.fault_of, bench.calls = lambda name: None, []
        await disaster.restore(backup)
        disaster.start_replicas()
        await disaster.until_recovered()
        await bench.until(lambda: bench.vm("web-2").cloud.id == made.id)
        with pytest.raises(StateConflict, match="--read-only off"):
            await bench.act("stop")
        await bench.change(read_only=False)
        await asyncio.sleep(130)
        assert not set(CHANGES) & set(bench.calls)
        assert await phase(bench) == "Running"

    run(story)


async def two_at_once(bench: CloudBench) -> None:
    await bench.change(limits={"default": "20"})
    creations = (bench.create(f"web-{number}") for number in range(4))
    results = await asyncio.gather(*creations, return_exceptions=True)
    if sum(isinstance(result, CloudLimitExceeded) for result in results) != 3:
        raise Violation("cloud", "the limit was passed")


def test_of_simultaneous_creations_only_those_within_the_limit_succeed() -> None:
    run(two_at_once)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 30))]
)
def test_random_requests_and_faults_leave_each_instance_with_its_record(seed: int) -> None:
    async def story(bench: CloudBench) -> None:
        rng, numbers = random.Random(seed), itertools.count()
        stranger = bench.cloud.add("stranger", tags={TAG: "cluster-other/vm-1"})
        bench.fault_of = lambda name: (
            rng.choice(FAULTS) if rng.random() < (0.4 if name in CHANGES else 0.03) else None
        )
        for _ in range(25):
            await bench.until(bench.cluster.leading)
            names = sorted(vm.name for vm in bench.judge.replay.vms.values())
            action = rng.choice(("create", "create", "stop", "start", "reboot", "delete"))
            with contextlib.suppress(NovacronError):
                if action == "create" or not names:
                    await bench.create(f"web-{next(numbers)}")
                else:
                    await bench.act(action, rng.choice(names))
            await asyncio.sleep(rng.uniform(0, 12))
        bench.fault_of = lambda name: None
        await asyncio.sleep(60)
        bench.cluster.skip(900)  # the deadline of power operations that a late call has undone
        await bench.until(lambda: not bench.judge.replay.operations)
        assert bench.cloud.machines.pop(stranger.id) == stranger
        del bench.cloud.others[stranger.disks[0].id]
        bench.check_at_rest()

    run(story)


def test_planted_bug_of_a_creation_retried_without_searching_is_found() -> None:
    with (
        patch.object(Inventory, "is_absent", lambda inventory, vm: True),
        pytest.raises(Violation, match="2 instances were created"),
    ):
        run(lambda bench: life_with(bench, "late"))


def test_planted_bug_of_an_unlisted_instance_taken_for_gone_is_found() -> None:
    async def without_asking(inventory, api, vm):
        await inventory._record([(vm, None)])

    with (
        patch.object(Inventory, "fetch", without_asking),
        pytest.raises(Violation, match="is taken for gone"),
    ):
        run(omitted_then_terminated)


def test_planted_bug_of_a_limit_that_ignores_the_same_commit_is_found() -> None:
    with (
        patch.object(Transaction, "vms_at", lambda self, cloud: self._state.vms_at(cloud)),
        pytest.raises(Violation, match="the limit was passed"),
    ):
        run(two_at_once)
