"""A move that cannot succeed is refused with all its errors, before the guest is shut down."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.features.backups.schemas import NewBackup
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.cloud_moves import rules, services
from controlplane.features.cloud_moves.schemas import CloudMigrationOrder, CloudRestoreOrder
from controlplane.features.clouds.simulated import TYPES
from controlplane.features.imports.schemas import NewImport, NewImportSource
from controlplane.features.imports.services.imports import plan_copy
from controlplane.features.imports.services.sources import create_import_source
from controlplane.features.policies.schemas import NewAdmissionRule
from controlplane.features.policies.services.admission_rules import create_admission_rule
from controlplane.services.resources.placement_rules import NewPlacementRule, add_placement_rule
from shared.errors import RuleViolated, ValidationFailed
from shared.journals.cloud_moves import Destination
from shared.records.policies import Mode
from tests.sim.cloud_moves.bench import ORDER, MoveBench
from tests.sim.cloud_moves.stories import story
from tests.sim.cluster import ADMIN
from tests.sim.workloads.backups import TARGETS


async def refusal(request) -> list[tuple[str, str]]:
    with pytest.raises(ValidationFailed) as refused:
        await request
    return sorted((fault.pointer, fault.code) for fault in refused.value.errors)


@story
async def test_a_move_is_planned_or_refused_without_a_change(bench: MoveBench) -> None:
    context, order = bench.cluster.context(), CloudMigrationOrder(**ORDER, target=TARGETS[0])
    plan = await services.plan_migration(context, ADMIN, "web", order)
    assert (plan.size_gib, plan.upload_s, plan.original_name) == (3, 61, "web-moved")
    assert float(plan.price.running) > 13
    assert any("cloud-init" in change for change in plan.guest_changes)

    assert await refusal(bench.migrate(flavor="huge", networks=("wan",), target="none")) == [
        ("/flavor", "not_mapped"),
        ("/networks", "not_mapped"),
        ("/target", "not_found"),
    ]
    expression = "vm.spec.disks.size() < 2"
    await create_admission_rule(
        context,
        ADMIN,
        NewAdmissionRule(name="r", expression=expression, message="no", mode=Mode.DENY),
    )
    with pytest.raises(RuleViolated):
        await bench.migrate()
    await bench.change(limits={"default": "1"})
    bench.cloud.missing = ("ebs:StartSnapshot",)
    bench.vault.uploads.clouds.clear()
    assert await refusal(bench.migrate()) == [
        ("/cloud", "cloud_limit_exceeded"),
        *[("/cloud", "cloud_refused")] * 2,
    ]
    assert (bench.running(), bench.cloud.artifacts.stored) == ([bench.original], {})

    rule = NewPlacementRule(name="here", expression="!has(node.labels.cloud)", message="no")
    await add_placement_rule(context, ADMIN, rule)
    assert ("/cloud", "rule_violated") in await refusal(bench.migrate())

    to = Destination(
        cloud="", name="w", flavor="f", networks=("lan",), disks_gib=(("a", 1), ("b", 1))
    )
    nova = replace(bench.record(), url="openstack://k/v3", flavors={"f": TYPES[-1]})
    there, faults = rules.at_cloud(context.state, nova, "default", to)
    assert (there, [fault.message.split(":")[0] for fault in faults]) == (
        None,
        [
            "a stop of m5d.large loses the data on its instance store",
            "m5d.large would boot from a volume",
            "only one disk can move to OpenStack, not 2",
        ],
    )


@story
async def test_an_import_states_its_traffic_and_needs_a_writable_cloud(bench: MoveBench) -> None:
    context, instance = bench.cluster.context(), bench.cloud.add("old", disks_gib=(8, 100))
    bench.is_second_run_expected = True
    new = NewImportSource(name="rented", url="cloud://amazon", target=TARGETS[0])
    wrong = replace(new, url="cloud://azure", host_key="ssh-rsa AAAA", password="secret")
    assert await refusal(create_import_source(context, ADMIN, wrong)) == [
        ("/host_key", "not_allowed"),
        ("/password", "not_allowed"),
        ("/url", "not_found"),
    ]
    await create_import_source(context, ADMIN, new)
    order = NewImport(source="rented", vm=instance.id, networks={"subnet-1": "lan"})

    plan = await plan_copy(context, ADMIN, order)
    assert (plan.faults, plan.down_s) == ((), 2242)
    assert any("108 GiB out of the provider" in note for note in plan.notes)
    await bench.change(read_only=True)
    assert "read-only" in (await plan_copy(context, ADMIN, order)).faults[0].message


@story
async def test_a_placement_rule_refuses_a_restore_at_a_cloud(bench: MoveBench) -> None:
    context, order = bench.cluster.context(), CloudRestoreOrder(name="copy", **ORDER)
    saved = await bench.done(back_up_vm(context, ADMIN, "web", NewBackup(target=TARGETS[0])))
    rule = NewPlacementRule(name="here", expression="!has(node.labels.cloud)", message="no")
    await add_placement_rule(context, ADMIN, rule)

    restore = services.restore_to_cloud(context, ADMIN, saved.details.backup, order)

    assert await refusal(restore) == [("/cloud", "rule_violated")]
    assert (bench.running(), bench.cloud.artifacts.stored) == ([bench.original], {})
