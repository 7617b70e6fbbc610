"""Tests the pre-flight checks of a migration."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.sagas.preflight import blockers_of
from shared.messages.queries import (
    DestinationCheck,
    DestinationQuestion,
    Query,
    QueryKind,
    SourceCheck,
)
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
