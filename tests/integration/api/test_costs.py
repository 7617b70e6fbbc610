"""Tests costs from the command line, against two real replicas and a simulated node."""

from __future__ import annotations

import asyncio
import csv
import io
import json
import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest

from tests.integration.replica_api import until
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import World
from tests.worlds.integration.cli_teams import Person
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

VM = ("--vcpus", "2", "--memory", "64MiB", "--kernel", "tiny-kernel", "--label", "app=shop")
# A second of a vCPU costs 1.00.
PRICES = ("--currency", "EUR", "--vcpu-hour", "3600")
RUN_S = 1.5
TEST_S_MAX = 120


async def sees(person: Person, *arguments: str) -> str:
    """Run a command in a thread, since the node's agent needs the event loop."""
    return await asyncio.to_thread(person.sees, *arguments)


async def test_deleted_vm_costs_the_same_on_leader_and_follower(
    world: World, tmp_path: Path
) -> None:
    now = datetime.now(UTC)
    if (now + timedelta(seconds=TEST_S_MAX)).month != now.month:
        pytest.skip("the month ends during the test")
    access = {"NOVACRON_CA": str(world.cell.files.ca_file), "NOVACRON_TOKEN": world.cell.token}
    leader = Person(tmp_path, NOVACRON_ENDPOINT=world.replica.api_url, **access)
    async with follower(world) as (second, _), world.agent(WitnessNode("n1")):
        other = Person(tmp_path, NOVACRON_ENDPOINT=second.api_url, **access)

        async def report(person: Person) -> dict:
            return json.loads(await sees(person, "cost", "show", "--by", "vm", "-o", "json"))

        async def has_begun() -> bool:
            seen = await report(leader)
            return all(gap["end"] < seen["end"] for gap in seen["gaps"])

        await until(has_begun, "the ledger's begin")
        month = f"{now:%Y-%m}"
        await sees(leader, "price-list", "create", "list", "--from", month, *PRICES)
        began_s = time.time()
        await sees(leader, "vm", "create", "web-1", *VM)
        await asyncio.sleep(RUN_S)
        await sees(other, "vm", "rm", "web-1", "--yes")
        longest_s = int(time.time()) - int(began_s)

        seen = await report(other)
        (line,) = seen["lines"]
        assert (line["name"], line["is_deleted"], seen["is_final"]) == ("web-1", True, False)
        total = Decimal(seen["total"])
        assert total % 2 == 0
        assert int(RUN_S) <= total / 2 <= longest_s
        for person in (leader, other):
            assert (await report(person))["lines"] == [line]
            shown = await sees(person, "cost", "show", "--by", "label:app")
            assert f"Total:      {total} EUR" in shown
            assert "\nshop " in shown
            exported = await sees(person, "cost", "export", "-", "--by", "day")
            rows = csv.DictReader(io.StringIO(exported))
            assert sum(Decimal(row["cost"]) for row in rows) == total
