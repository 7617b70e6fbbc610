"""Tests which TPM state a guest starts with, and what the agent reports about it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from agent.doctor import swtpm
from agent.simulated.tpms import make_state, secret_of
from shared.errors import HypervisorError
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Intent, MigrationOrder, MigrationRole, VmReport
from shared.model import ObservedPower, Term
from shared.parts.tpm import DesiredTpm, TpmReport, tpm_digest
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock

SPEC = spec(hardware=replace(spec().hardware, tpm=True))
UUID = desired().domain_uuid
OLD = make_state(b"old")
RECORD = DesiredTpm(number=4, generation=1, digest=tpm_digest(OLD), state=OLD)
DAMAGED = [b"", OLD[:20], OLD[:-6] + bytes(6), OLD + OLD]
LEAVE = MigrationOrder(
    operation="",
    role=MigrationRole.SOURCE,
    stage=MigrationStage.FINALIZE,
    generation=2,
    source_generation=2,
    boot_id="",
    peer="",
)


async def order(there: Node, tpm: DesiredTpm = RECORD, **changes: Any) -> VmReport:
    revision = there.fence.facts(VM).revision + 1
    return await there.wants(**{"spec": SPEC, "tpm": tpm, "revision": revision, **changes})


def tpm_in(report: VmReport) -> TpmReport:
    assert report.tpm is not None
    return report.tpm


async def lose_power_after_a_change(there: Node) -> None:
    await order(there)
    await there.stop_agent()
    there.state.tpms.store_secret(VM, b"new")
    there.state.reboot()
    await there.start_agent()


async def test_a_change_is_reported_until_it_is_confirmed() -> None:
    async with node() as there:
        await order(there, DesiredTpm(is_new=True))
        there.state.tpms.store_secret(VM, b"new")
        for _ in range(2):
            there.reports.clear()
            sent = tpm_in(await there.later())
            assert (secret_of(sent.state), sent.generation, sent.final) == (b"new", 1, False)
        assert not tpm_in(await order(there, replace(RECORD, digest=sent.digest))).state


async def test_the_first_report_of_an_end_has_the_last_state() -> None:
    async with node() as there:
        await order(there)
        there.reports.clear()
        there.state.tpms.store_secret(VM, b"new")
        there.state.guest_powers_off(VM)
        await there.later()
        sent = tpm_in(there.reports[0])
        assert (secret_of(sent.state), sent.final) == (b"new", True)


async def test_a_failed_read_is_not_final_and_is_repeated() -> None:
    async with node() as there:
        await order(there)
        there.hooks.refuse["read_tpm"] = HypervisorError("I/O error")
        sent = tpm_in(await order(there, intent=Intent.STOP))
        assert ("I/O error" in sent.fault, sent.final) == (True, False)
        there.hooks.refuse.clear()
        assert tpm_in(await there.later()).final


async def test_the_nodes_newer_file_wins_even_without_its_domain() -> None:
    async with node() as there:
        await lose_power_after_a_change(there)
        there.state.undefine(VM)
        await order(there, generation=2)
        assert there.state.tpms.read_secret(VM) == b"new"


@pytest.mark.parametrize("content", DAMAGED)
async def test_a_damaged_file_waits_for_the_recorded_state(content: bytes) -> None:
    async with node() as there:
        await lose_power_after_a_change(there)
        there.state.tpms.files[UUID] = content
        report = await order(there, replace(RECORD, state=b""), generation=2)
        assert report.fault is not None
        assert (report.fault.code, report.permit_used) == ("tpm_state_missing", False)
        assert not tpm_in(report).state
        await order(there, generation=2)
        assert there.state.tpms.read_secret(VM) == b"old"


async def test_a_state_that_swtpm_rejects_gives_way_to_the_recorded_one() -> None:
    async with node() as there:
        await lose_power_after_a_change(there)
        there.state.tpms.files[UUID] = bad = OLD.replace(b"old", b"bad")
        assert (await order(there, generation=2)).power is ObservedPower.FAILED
        assert not any(tpm_in(report).state for report in there.reports)
        assert tpm_in(there.reports[-1]).rejected == tpm_digest(bad)
        report = await order(there, replace(RECORD, retained=(tpm_digest(bad),)), generation=3)
        assert not tpm_in(report).rejected
        assert there.state.tpms.read_secret(VM) == b"old"


@pytest.mark.parametrize(
    ("changes", "secrets"),
    [
        ({"generation": 2}, [b"old"]),
        ({"generation": 2, "spec": spec()}, []),
        ({"intent": Intent.LEAVE, "migration": LEAVE}, []),
    ],
    ids=["revert", "no-tpm", "returning-node"],
)
async def test_an_unconfirmed_state_goes_only_after_it_is_retained(
    changes: dict[str, Any], secrets: list[bytes]
) -> None:
    async with node() as there:
        await lose_power_after_a_change(there)
        replaced, files = replace(RECORD, generation=2), there.state.tpms.files
        sent = tpm_in(await order(there, replaced, **changes))
        assert sent.superseded
        assert secret_of(sent.state) == secret_of(files[UUID]) == b"new"
        await order(there, replace(replaced, retained=(sent.digest,)), **changes)
        assert [secret_of(content) for content in files.values()] == secrets


async def test_a_replacement_that_no_guest_ran_with_can_be_rolled_back() -> None:
    async with node() as there:
        other = make_state(b"snapshot")
        there.hooks.refuse["start"] = HypervisorError("no memory")
        await order(there, DesiredTpm(generation=1, digest=tpm_digest(other), state=other))
        there.hooks.refuse.clear()
        assert not tpm_in(await order(there, intent=Intent.STOP)).state
        await order(there, generation=2)
        assert there.state.tpms.read_secret(VM) == b"old"


@pytest.mark.parametrize(("intent", "left"), [(Intent.REMOVE, {}), (Intent.RELEASE, {UUID: OLD})])
async def test_removal_deletes_the_file_and_release_leaves_a_good_one(
    intent: Intent, left: dict[str, bytes]
) -> None:
    async with node() as there:
        await lose_power_after_a_change(there)
        there.state.tpms.files[UUID] = b""
        assert (await order(there, intent=intent)).removed
        assert there.state.tpms.files == left


async def test_a_lost_file_or_emulator_is_reported_and_prevents_a_migration() -> None:
    async with node() as there:
        await order(there)
        del there.state.tpms.files[UUID]
        assert "missing" in tpm_in(await there.later()).fault
        assert [found.code for found in await there.agent.check_move(VM)] == ["tpm_not_saved"]
        there.state.tpms.kill(VM)
        await there.later()
        assert tpm_in(await there.later()).emulator_dead
        assert [found.code for found in await there.agent.check_move(VM)] == ["tpm_emulator_dead"]


async def test_a_blank_tpm_that_swtpm_has_created_never_replaces_the_saved_one() -> None:
    async with node() as there:
        await order(there)
        await there.stop_agent()
        del there.state.tpms.files[UUID]
        there.state.tpms.boot(UUID)  # as at a hard reset
        blank = tpm_digest(there.state.tpms.files[UUID])
        await there.start_agent()
        assert "another TPM" in tpm_in(await order(there)).fault
        assert await there.agent.check_move(VM)
        await order(there, intent=Intent.STOP)
        assert not any(tpm_in(report).state for report in there.reports)
        await order(there, replace(RECORD, retained=(blank,)), generation=2)
        assert there.state.tpms.read_secret(VM) == b"old"


async def test_an_earlier_file_that_a_power_loss_brings_back_does_not_count() -> None:
    async with node() as there:
        earlier = tpm_in(await order(there)).state
        there.state.tpms.store_secret(VM, b"new")
        sent = tpm_in(await there.later())
        await there.stop_agent()
        there.state.reboot()
        there.state.tpms.files[UUID] = earlier
        await there.start_agent()
        record = replace(RECORD, digest=sent.digest, state=sent.state)
        await order(there, replace(record, retained=(tpm_digest(earlier),)), generation=2)
        assert there.state.tpms.read_secret(VM) == b"new"


@pytest.mark.parametrize(("number", "expected"), [(3, b"old"), (5, b"other")])
async def test_a_copy_wins_only_over_an_earlier_record(number: int, expected: bytes) -> None:
    async with node() as there:
        await order(there, intent=Intent.STOP, generation=0, permitted=False)
        assert there.state.tpms.files == {UUID: OLD}
        await there.stop_agent()
        await there.start_agent()
        other = make_state(b"other")
        record = replace(RECORD, number=number, digest=tpm_digest(other), state=other)
        await order(there, record, generation=2)
        assert there.state.tpms.read_secret(VM) == expected


RESTORED = Term(99, 1)


@pytest.mark.parametrize("term", [desired().term, RESTORED], ids=["same-epoch", "restored"])
@pytest.mark.parametrize("known_as", ["confirmed", "written"])
@pytest.mark.parametrize(
    "changes",
    [
        {"generation": 2},
        {"generation": 2, "spec": spec()},
        {"intent": Intent.LEAVE, "migration": LEAVE},
    ],
    ids=["replaced", "no-tpm", "leaves"],
)
async def test_what_a_leader_knew_counts_only_in_its_epoch(
    changes: dict[str, Any], known_as: str, term: Term
) -> None:
    async with node() as there:
        if known_as == "written":
            there.hooks.refuse["start"] = HypervisorError("no memory")
        await order(there)
        there.hooks.refuse.clear()
        content = there.state.tpms.files[UUID]
        confirms = tpm_digest(content) if known_as == "confirmed" else "another"
        await order(there, replace(RECORD, digest=confirms), intent=Intent.STOP)
        await there.fence.accept_term(term)
        record = DesiredTpm(number=9, generation=2, is_new=True)
        report = await order(there, record, term=term, **changes)
        is_retained = there.state.tpms.files.get(UUID) == content
        assert is_retained == (term == RESTORED)
        assert (report.tpm is not None and report.tpm.superseded) == is_retained


async def test_a_recorded_state_that_no_guest_changed_wins_over_an_earlier_record() -> None:
    async with node() as there:
        there.hooks.refuse["start"] = HypervisorError("no memory")
        await order(there)
        there.hooks.refuse.clear()
        await there.fence.accept_term(RESTORED)
        older = make_state(b"older")
        record = replace(RECORD, number=3, digest=tpm_digest(older), state=older)
        await order(there, record, term=RESTORED, generation=2)
        assert there.state.tpms.read_secret(VM) == b"old"


def test_the_doctor_names_missing_programs(tmp_path: Path) -> None:
    (tmp_path / "swtpm").touch(0o755)
    assert swtpm(str(tmp_path)).detail.endswith("without swtpm_setup, swtpm_ioctl")


@pytest.mark.parametrize("is_rejected", [False, True])
async def test_a_returning_node_offers_only_a_good_state_as_the_newest(is_rejected: bool) -> None:
    async with node() as there:
        await lose_power_after_a_change(there)
        if is_rejected:
            there.state.tpms.files[UUID] = OLD.replace(b"old", b"bad")
            await order(there, generation=2)
        sent = tpm_in(await order(there, generation=2, intent=Intent.LEAVE, migration=LEAVE))
        assert (sent.superseded, sent.generation) == (True, 0 if is_rejected else 1)
