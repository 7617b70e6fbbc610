"""Takes a record of every kind of the previous release through an upgrade and its rollback.

The previous release creates them. Then each release in turn reads and changes them: this one while
the upgrade is unfinished, the previous one after the rollback, and this one after finalizing.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from itertools import permutations
from pathlib import Path
from typing import Any

import msgspec
import pytest

from controlplane.store import keys
from shared.model import SCHEMA_LEVEL
from shared.runtime.codec import pack, unpack
from tests import previous_release
from tests.integration.feature_samples import records_of
from tests.integration.replica_api import BASE, WAIT_LIMIT_S
from tests.sim.previous import load
from tests.worlds.contract.clouds.moto_site import moto_site
from tests.worlds.contract.clouds.site import Site
from tests.worlds.integration.every_kind import GUESTS, PRESENT, Cells, version_of
from tests.worlds.shared.released_samples import plain

pytestmark = [pytest.mark.etcd, pytest.mark.lab, pytest.mark.long]

# Packed records, by cell and key.
Records = dict[tuple[str, str], bytes]

# The kinds that no request changes. Each round uses them.
ONLY_READ = {
    "HubKey": "is made once; the member accepts what it signs",
    "IdempotencyRecord": "only expires; a request is repeated with its key",
    "LogOut": "only expires",
    "SigningKey": "is replaced after 30 days; it signs each login's token",
}
# The kinds in which a leader notes what it observes, or how far it has come.
OBSERVING = {
    *("Alert", "Backlog", "BackupTarget", "Cell", "Cloud", "Cluster", "LedgerHead", "Membership"),
    *("Node", "NodeHardware", "Operation", "Pool", "Positions", "ProtectedHosts", "Router"),
    *("StandbySeries", "Vault", "Vm", "VmGroup"),
}
# New fields may be written here before the upgrade is finalized: each hello brings them again.
REPORTED_AGAIN = "Node.inventory."


def test_every_kind_of_record_survives_upgrade_rollback_and_finalization() -> None:
    # In a new process: gRPC's threads stay in the network namespace in which they were started.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        process.submit(run_story).result()


def run_story() -> None:
    # A short path, for the vault's sockets.
    with moto_site() as cloud, tempfile.TemporaryDirectory(prefix="ncv") as place:
        asyncio.run(_story(Path(place), cloud))


async def _story(place: Path, cloud: Site) -> None:
    async with AsyncExitStack() as stack:
        cells = Cells(stack, place, cloud)
        await cells.start()
        await cells.play(0)
        for number, release in enumerate((PRESENT, cells.previous, PRESENT), 1):
            before = await _switch(cells, release, number)
            if number == 3:
                await _finalize(cells)
            await cells.play(number)
            await _require_changes(cells, before)
        for name in GUESTS:
            vm = await cells.send("GET", f"/vms/{name}")
            assert cells.hub.starts_and_ends(vm["id"]) == (1, 0), name
        for world in cells.worlds.values():
            log = world.replica.log_text()
            assert " aside" not in log, log
            assert "Traceback" not in log, log


async def _switch(cells: Cells, release: dict[str, str], number: int) -> Records:
    """Restart every process with another release, amid an operation. Return what it has found."""
    listed, aged = await _read_all(cells), await cells.aged_records()
    await cells.stop_agents()
    operation = await cells.hub.api.send("POST", f"{BASE}/vms/round-{number - 1}/actions/stop")
    for world in cells.worlds.values():
        assert world.replica.terminate() == 0
    await cells.store(aged)
    before = await _records(cells)
    known = load("controlplane.record_kinds")
    missing = {kind.__name__ for kind in (*known.OTHERS, *known.RESOURCES)} - _kinds(before)
    assert not missing, f"round {number - 1} has left no record of {missing}"
    lost = {path for path in _lost_fields(before) if not path.startswith(REPORTED_AGAIN)}
    assert not lost, f"after round {number - 1}, one of the releases would drop {lost}"

    for world in cells.worlds.values():
        world.replica.environment = release
        world.replica.start()
    for world in cells.worlds.values():
        await asyncio.to_thread(world.replica.wait_until_serving)
    cluster = await cells.send("GET", "/cluster")
    version = version_of(release)
    assert (cluster["version"], cluster["schema_level"]) == (version, previous_release.SCHEMA_LEVEL)
    await cells.start_agents(release)
    await cells.succeeds(operation.json()["id"])
    assert await _read_all(cells) == listed, f"round {number} lists other objects"
    await _require_whole(cells, before)
    return before


async def _finalize(cells: Cells) -> None:
    before = await _records(cells)
    for name in cells.worlds:
        cluster = await cells.send("POST", "/cluster/actions/finalize-upgrade", cell=name)
        assert cluster["schema_level"] == SCHEMA_LEVEL
    await _read_all(cells)
    await _require_whole(cells, before)
    # Otherwise a deleted VM's seed and TPM stay for an undelete.
    await cells.send("PATCH", "/cluster/settings", {"deleted_vms": {"keep_s": 0}})


async def _require_whole(cells: Cells, before: Records) -> None:
    after = await _records(cells)
    gone = _kinds(before.keys() - after.keys()) - {"Operation", "Backlog"}
    assert not gone, f"records were deleted without a request: {gone}"
    changed = {
        path
        for path in _changes(before, after)
        if path.partition(".")[0] not in OBSERVING or path.startswith("Vm.spec")
    }
    assert not changed, f"records were changed without a request: {changed}"


async def _require_changes(cells: Cells, before: Records) -> None:
    """Wait until a record of each kind has been changed or deleted."""
    deadline_s = time.monotonic() + WAIT_LIMIT_S
    while True:
        changed = {path.partition(".")[0] for path in _changes(before, await _records(cells))}
        if not (untouched := _kinds(before) - changed - ONLY_READ.keys()):
            return
        assert time.monotonic() < deadline_s, f"no record was changed of {untouched}"
        await asyncio.sleep(1)


async def _read_all(cells: Cells) -> set[str]:
    """Read each object that has a list and a route of its own, and return the paths."""
    words = (*load("controlplane.record_kinds").RESOURCES.values(), "vm", "node", "api-key")
    paths = set()
    for word in words:
        for item in (await cells.send("GET", f"/{word}s"))["items"]:
            paths.add(path := f"/{word}s/{item['id']}")
            await cells.send("GET", path)
    for name in ("admissions", "alerts", "audit-records", "backups", "events", "join-tokens"):
        await cells.send("GET", f"/{name}")
    for path in ("/operations", "/sessions", "/findings", "/nodes/n2/hardware"):
        await cells.send("GET", path)
    (await cells.hub.api.send("GET", f"{BASE}/cluster/backup")).raise_for_status()
    return paths


async def _records(cells: Cells) -> Records:
    return {
        (name, key): value
        for name, world in cells.worlds.items()
        for key, value in msgspec.msgpack.decode(await records_of(world))
        if keys.holds_record(key)
    }


def _kinds(records: Iterable[tuple[str, str]]) -> set[str]:
    return {_previous_kind(key).__name__ for _, key in records}


def _previous_kind(key: str) -> Any:
    """Raises RecordUnreadable for a kind that the previous release does not know."""
    return load("controlplane.store.keys").record_kind(key)


def _lost_fields(records: Records) -> Iterator[str]:
    """Yield the fields that lose their value if either release rewrites their record."""
    for (_, key), value in records.items():
        for reader, writer in permutations((keys.record_kind(key), _previous_kind(key))):
            rewritten = pack(unpack(value, writer))
            read = (plain(unpack(data, reader)) for data in (value, rewritten))
            yield from _differences(*read, reader.__name__)


def _changes(before: Records, after: Records) -> Iterator[str]:
    """Yield the changed fields of the previous release, and the kinds of deleted records."""
    for (cell, key), value in before.items():
        kind, later = _previous_kind(key), after.get((cell, key))
        yield from _differences(
            plain(unpack(value, kind)), later and plain(unpack(later, kind)), kind.__name__
        )


def _differences(one: Any, other: Any, path: str) -> Iterator[str]:
    if isinstance(one, dict) and isinstance(other, dict):
        for name in one.keys() | other.keys():
            yield from _differences(one.get(name), other.get(name), f"{path}.{name}")
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        for pair in zip(one, other, strict=True):
            yield from _differences(*pair, path)
    elif one != other:
        yield path
