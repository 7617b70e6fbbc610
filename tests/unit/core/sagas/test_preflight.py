"""Tests the pre-flight checks of a migration."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.sagas.preflight import blockers_of
from shared.messages.queries import (
    DestinationCheck,
    DestinationQuestion,
    Query,
    QueryKind,
    SourceCheck,
)
from shared.model import DiskSpec
from shared.runtime.codec import pack, unpack
from tests.worlds.scheduler.cluster_text import make_node, make_vm


async def test_a_guest_of_an_older_agent_is_judged_by_what_it_runs_under() -> None:
    asked = []

    async def ask(node_id: str, query: Query) -> bytes:
        if query.kind is QueryKind.MIGRATION_SOURCE:
            return pack(SourceCheck(machine="pc-q35-7.2", cpu_xml="<cpu/>"))
        asked.append(unpack(query.payload, DestinationQuestion).virtualization)
        return pack(DestinationCheck())

    destination = make_node("new", cpus="4", memory="4096")
    source = make_node("old", cpus="4", memory="4096")
    assert source.inventory is not None
    source = replace(source, inventory=replace(source.inventory, virtualization="qemu"))
    vm = make_vm("a", on="old", vcpus="1", memory="64")
    assert await blockers_of(ask, "q", vm, source, destination) == ()
    assert asked == ["qemu"]


@pytest.mark.parametrize(
    ("installed", "running", "has_local_disk", "is_refused"),
    [
        ("10.0.8", "10.0.8", True, True),
        ("10.0.8", "10.0.8", False, False),
        ("10.0.9", "10.0.8", True, True),  # The guest has not been started since the update.
        ("10.0.9", "10.0.9", True, False),
        ("10.0.8", "7.2.19", True, False),
        ("10.0.8", "", True, True),  # An agent of 0.7.
        ("10.0.9", "", True, False),
    ],
)
async def test_disks_are_not_copied_by_a_qemu_that_loses_writes(
    installed: str, running: str, has_local_disk: bool, is_refused: bool
) -> None:
    async def ask(node_id: str, query: Query) -> bytes:
        is_source = query.kind is QueryKind.MIGRATION_SOURCE
        return pack(SourceCheck(qemu=running) if is_source else DestinationCheck())

    source, destination = (make_node(name, cpus="4", memory="4096") for name in ("old", "new"))
    versions = replace(source.inventory.versions, qemu=installed)
    source = replace(source, inventory=replace(source.inventory, versions=versions))
    vm = make_vm("a", on="old", vcpus="1", memory="64")
    disks = (DiskSpec(name="root", size_gib=1),) * has_local_disk
    vm = replace(vm, spec=replace(vm.spec, disks=disks))

    blockers = await blockers_of(ask, "q", vm, source, destination)

    assert [blocker.code for blocker in blockers] == ["qemu_loses_writes"] * is_refused
