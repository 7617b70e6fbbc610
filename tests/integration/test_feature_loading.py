"""Tests that a replica loads a feature at its first use, and that it lacks nothing until then."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import subprocess
import sys
from collections.abc import Awaitable, Callable

import httpx
import pytest

from controlplane import feature_loader
from controlplane.api.openapi import build_document
from controlplane.api.route import BASE
from controlplane.api.routes.core import CORE_ROUTES
from controlplane.feature import Feature
from controlplane.feature_loader import is_at, routes_of
from controlplane.features.installed import INSTALLED, OnFirstUse
from controlplane.ports.registry import Ports
from controlplane.registry import FEATURES, ROUTES
from controlplane.services.checks.findings import _recent as findings_cache
from shared.model import Vm
from shared.records.vm_schedules import VmSchedule
from shared.runtime.codec import to_json
from standalone.simulated import ClusterSetup, SimulatedCluster, SimulatedNode, serve_cluster
from tests.source_tree import ROOT, files
from tests.worlds.samples.records import SAMPLES

ON_FIRST_USE = [(feature, uses) for feature in FEATURES if (uses := INSTALLED[feature.name])]
ALWAYS = {name for name, uses in INSTALLED.items() if uses is None}
# The simulated cluster has a vault.
USED = {*ALWAYS, "backups"}
VM = {"name": "web", "spec": {"vcpus": 1, "memory_mib": 128, "boot": {"kernel": "tiny-kernel"}}}
SCHEDULE = next(sample for sample in SAMPLES if type(sample) is VmSchedule)
CORE = "".join(
    (ROOT / file).read_text()
    for file in files("controlplane")
    if not file.startswith(
        ("controlplane/features/", "controlplane/startup/adapters", "controlplane/__")
    )
)
IN_A_REPLICA = """
import hashlib, sys
import controlplane.__main__
from controlplane.features.installed import INSTALLED, import_feature
for name, uses in INSTALLED.items():
    if uses is None:
        import_feature(name)
print(*sorted(name for name in sys.modules if name.startswith("controlplane.features.")))
from controlplane.api.openapi import build_document
from controlplane.feature_loader import all_routes
from shared.runtime.codec import to_json
print(hashlib.sha256(to_json(build_document("1", all_routes()))).hexdigest())
"""

Story = Callable[[SimulatedCluster, httpx.AsyncClient], Awaitable[None]]


async def in_a_cluster(story: Story) -> None:
    async def populate(cluster: SimulatedCluster) -> None:
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(cluster.app),
            base_url=f"https://replica{BASE}",
            headers={"authorization": f"Bearer {cluster.login.token_file.read_text().strip()}"},
        ) as client:
            await story(cluster, client)

    stop, setup = (
        asyncio.Event(),
        ClusterSetup(nodes=(SimulatedNode(name="n1"),), populate=populate),
    )
    await serve_cluster(setup, stop, lambda login: stop.set())


async def create_vm(client: httpx.AsyncClient) -> None:
    made = await client.post("/vms", json=VM, headers={"prefer": "wait=30"})
    assert made.json()["state"] == "succeeded", made.text


@pytest.mark.parametrize(("feature", "uses"), ON_FIRST_USE, ids=[f.name for f, _ in ON_FIRST_USE])
def test_uses_name_all_that_a_feature_adds(feature: Feature, uses: OnFirstUse) -> None:
    own, defaults = {route.path for route in routes_of(feature)}, Ports()
    others = [*CORE_ROUTES, *(r for f in FEATURES if f is not feature for r in routes_of(f))]
    feature.defaults(defaults)
    of_core = {port for port in defaults._by_type if f"ports[{port.__name__}]" in CORE}
    # A feature that requires this one may add routes below its paths, since it loads both.
    added = {route.path for f in FEATURES if feature.name in f.requires for route in routes_of(f)}

    assert {route.path for route in ROUTES if is_at(uses, route.path)} - added == own
    assert own.isdisjoint(route.path for route in others)
    assert set(uses.sagas) == {saga.kind for saga in feature.sagas}
    assert set(uses.ports) == of_core
    assert set(uses.records) >= {kind.record for kind in feature.kinds}
    assert set(uses.records) >= {secrets.kind for secrets in feature.secrets}
    assert not feature.rows


def test_replica_imports_unused_features_later_with_the_same_result() -> None:
    ended = subprocess.run(
        [sys.executable, "-c", IN_A_REPLICA], capture_output=True, text=True, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    modules, digest = ended.stdout.splitlines()
    inner = {name.split(".", 2)[2] for name in modules.split() if name.count(".") > 2}

    assert {name for name in inner if name.partition(".")[0] not in ALWAYS} == {"backups.tls_calls"}
    assert digest == hashlib.sha256(to_json(build_document("1", ROUTES))).hexdigest()


async def test_unused_features_are_not_loaded_and_would_add_nothing() -> None:
    async def story(cluster: SimulatedCluster, client: httpx.AsyncClient) -> None:
        replica = cluster.control_plane

        async def seen() -> object:
            await replica.health.reconcile()
            findings = (await client.get("/findings")).json()["items"]
            upcoming = (await client.get("/vms/web/upcoming")).json()["items"]
            figures = {name: len(table.rows) for name, table in replica.health.tables.items()}
            return sorted(finding["code"] for finding in findings), upcoming, figures

        assert (await client.post("/vms?dry_run=true", json=VM)).status_code == 200
        await create_vm(client)
        refused = await client.post("/sessions", json={"user": "nobody", "password": "x" * 12})
        assert refused.status_code == 401
        assert (await client.get("/unknown")).status_code == 404
        before = await seen()
        assert replica.features.loaded.keys() == USED

        for _, uses in ON_FIRST_USE:
            if uses.paths:
                await client.get(uses.paths[0])
            else:
                replica.features.saga(uses.sagas[0])
        assert replica.features.loaded.keys() == INSTALLED.keys()
        findings_cache.clear()
        assert await seen() == before

    await in_a_cluster(story)


async def test_relations_say_what_a_vm_lacks_without_loading_its_feature() -> None:
    async def story(cluster: SimulatedCluster, client: httpx.AsyncClient) -> None:
        await create_vm(client)

        items = (await client.get("/vms/web/relations")).json()["items"]
        assert (await client.delete("/vms/web?dry_run=true")).status_code == 200

        assert [item["detail"] for item in items] == [
            "no backup",
            "no backup plan",
            "no replication",
        ]
        assert cluster.control_plane.features.loaded.keys() - USED == {"relations"}

    await in_a_cluster(story)


async def test_first_record_loads_a_feature_and_those_that_it_requires() -> None:
    async def story(cluster: SimulatedCluster, client: httpx.AsyncClient) -> None:
        replica = cluster.control_plane

        replica.state.put(SCHEDULE, replica.state.revision)

        assert replica.features.loaded.keys() - USED == {"schedules", "vm_groups"}

    await in_a_cluster(story)


async def test_feature_that_is_loaded_during_a_term_starts_its_loops() -> None:
    async def story(cluster: SimulatedCluster, client: httpx.AsyncClient) -> None:
        await client.post("/templates", json={"name": "small", "spec": VM["spec"]})
        made = await client.post("/vm-groups", json={"name": "web", "template": "small"})
        assert made.status_code == 201, made.text

        async with asyncio.timeout(30):
            await cluster.control_plane.state.until_any(Vm)

    await in_a_cluster(story)


def unimportable(name: str) -> Feature:
    raise OSError(errno.EMFILE, "Too many open files")


async def test_request_tries_again_after_a_failed_load(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(cluster: SimulatedCluster, client: httpx.AsyncClient) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(feature_loader, "import_feature", unimportable)
            assert (await client.get("/webhooks")).status_code == 500
        assert (await client.get("/webhooks")).status_code == 200

    await in_a_cluster(story)


async def test_replica_ends_without_a_feature_that_has_records(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def story(cluster: SimulatedCluster, client: httpx.AsyncClient) -> None:
        state = cluster.control_plane.state
        monkeypatch.setattr(feature_loader, "import_feature", unimportable)
        state.put(SCHEDULE, state.revision)
        await asyncio.sleep(10)

    with pytest.raises(ExceptionGroup) as raised:
        await in_a_cluster(story)
    assert raised.group_contains(OSError, match="Too many open files")
