"""`novacron apply` can die at any step, run twice at once, and lose its leader."""

from __future__ import annotations

import asyncio
import itertools
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sdk.transport import Transport
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, new_world
from tests.worlds.integration.declared import Team
from tests.worlds.integration.two_replicas import follower

FILES = """
    security-group: [{name: a, allow: [any@b]}, {name: b, allow: [any@a]}]
    template: [{name: base, spec: {vcpus: 1, memory_mib: 256, boot: {kernel: tiny-kernel}}}]
    network: [{name: one, overlay: true}, {name: two, overlay: true}]
    vm: [{name: web, template: base, protected: true, spec: {nics: [{network: one}]}}]
    volume: [{name: data, size_gib: 1, vm: web}]
"""
CHANGES = (
    "vcpus: 1",
    "vcpus: 2",
    "spec: {nics: [{network: one}",
    "spec: {vcpus: 4, nics: [{network: one}, {network: two}",
)
CONSENT = ("--stop", "web", "--replace", "base")
BOOT = {"kernel": "tiny-kernel"}
KINDS = ("vm", "volume", "security-group", "template")


class Killed(BaseException):
    """Nothing catches it, so no cleanup runs."""


def apply_until_killed(team, monkeypatch, writes, *options):
    """Apply, and die as soon as so many writes were made. Return whether it died."""
    send, made = Transport.request, itertools.count(1)

    def request(self, method, path, **more):
        response = send(self, method, path, **more)
        if method != "GET" and not more.get("query") and next(made) == writes:
            raise Killed
        return response

    with monkeypatch.context() as patched:
        patched.setattr(Transport, "request", request)
        try:
            team.apply(*options)
        except Killed:
            return True
    return False


def assert_is_complete(team, *, is_changed):
    team.assert_no_drift()
    (vm,) = team.get("/vms")["items"]
    assert (vm["status"]["phase"], vm["labels"]) == ("Running", {})
    assert (vm["spec"]["vcpus"], len(vm["spec"]["nics"])) == ((4, 2) if is_changed else (1, 1))
    assert len(team.get("/operations?kind=vm.create")["items"]) == 1


def test_run_that_dies_after_any_write_is_completed_by_the_next(login, tmp_path, monkeypatch):
    for writes in itertools.count(1):
        team = Team(login, tmp_path / str(writes)).in_new_tenant()
        team.write(FILES)
        has_died = apply_until_killed(team, monkeypatch, writes)
        team.apply()
        assert_is_complete(team, is_changed=False)
        team.edit(*CHANGES)
        has_died |= apply_until_killed(team, monkeypatch, writes, *CONSENT)
        team.apply(*CONSENT)
        assert_is_complete(team, is_changed=True)
        if not has_died:
            break
    assert writes > 10


@pytest.mark.parametrize("attempt", range(3))
def test_two_runs_at_once_both_succeed(login, tmp_path, attempt):
    first = Team(login, tmp_path / "first").in_new_tenant()
    second = Team(first.environ, tmp_path / "second")
    second.directory = first.directory
    first.write(FILES)
    with ThreadPoolExecutor() as pool:
        list(pool.map(Team.apply, (first, second)))
        assert_is_complete(first, is_changed=False)
        first.edit(*CHANGES)
        list(pool.map(lambda team: team.apply(*CONSENT), (first, second)))
    assert_is_complete(first, is_changed=True)


@pytest.mark.etcd
async def test_run_survives_the_death_of_the_leader(tmp_path):
    async with new_world(SHORT_LEASE) as world, follower(world) as (second, api):
        login = {
            "NOVACRON_ENDPOINT": f"{world.replica.api_url},{second.api_url}",
            "NOVACRON_CA": str(world.cell.files.ca_file),
            "NOVACRON_TOKEN": world.cell.token,
        }
        team, node = Team(login, tmp_path), WitnessNode("n1")
        vms = [
            {"name": f"vm-{n}", "spec": {"vcpus": 1, "memory_mib": 64, "boot": BOOT}}
            for n in range(30)
        ]
        team.write(json.dumps({"vm": vms}), "main.json")
        async with world.agent(node, (world.replica.agents_address, second.agents_address)):
            applying = asyncio.create_task(asyncio.to_thread(team.apply))
            while not (applying.done() or (count := len(await api.vms())) >= 5):  # noqa: ASYNC110
                await asyncio.sleep(0.005)
            world.replica.kill()
            await applying
            await asyncio.to_thread(team.assert_no_drift)

            assert count < len(vms)
            assert len(await api.vms()) == len(vms)
            assert list(node.starts.values()) == [1] * len(vms)


NAMES = st.sampled_from("abc")
LABELS = st.dictionaries(st.sampled_from(["env", "no", "1.10"]), st.sampled_from(["", "on", "010"]))
TEXT = st.text(st.characters(exclude_categories=("Cc", "Cs")), max_size=8)
RULES = st.lists(st.sampled_from(["ping", "TCP:22", "udp:1-65535", "tcp:80@10.0.0.1"]), max_size=3)
SPECS = st.fixed_dictionaries(
    {"vcpus": st.integers(1, 2), "memory_mib": st.sampled_from([64, 128]), "boot": st.just(BOOT)},
    optional={
        "power": st.sampled_from(["running", "stopped"]),
        "display": st.booleans(),
        "ha": st.fixed_dictionaries({}, optional={"priority": st.integers(0, 1)}),
        "disks": st.lists(
            st.fixed_dictionaries({"name": NAMES, "size_gib": st.integers(1, 2)}), max_size=1
        ),
    },
)
FIELDS = {
    "vm": ({"spec": SPECS}, {"labels": LABELS, "description": TEXT, "protected": st.booleans()}),
    "volume": ({"size_gib": st.integers(1, 2)}, {"protected": st.booleans()}),
    "security-group": ({}, {"allow": RULES, "allow_out": RULES, "description": TEXT}),
    "template": ({"spec": SPECS}, {"labels": LABELS}),
}
FILE_SETS = st.lists(
    st.one_of(
        st.fixed_dictionaries({"kind": st.just(kind), "name": NAMES, **required}, optional=optional)
        for kind, (required, optional) in FIELDS.items()
    ),
    min_size=1,
    max_size=6,
    unique_by=lambda fields: (fields["kind"], fields["name"]),
)


def test_any_files_converge_export_unchanged_and_delete_nothing(login, tmp_path):
    homes = (tmp_path / str(number) for number in itertools.count())

    @settings(max_examples=15, derandomize=True, deadline=None, database=None)
    @given(st.lists(FILE_SETS, min_size=2, max_size=2))
    def check(file_sets):
        team = Team(login, next(homes)).in_new_tenant()
        for number, objects in enumerate(file_sets):
            before = {kind: team.ids(kind) for kind in KINDS}
            team.write(json.dumps(objects), "main.json")
            if "refused:" in team.plan("--stop", "*", status=(0, 10)):
                team.apply("--stop", "*", status=4)
                assert before == {kind: team.ids(kind) for kind in KINDS}
                continue
            team.apply("--stop", "*")
            team.assert_no_drift()
            assert all(before[kind].items() <= team.ids(kind).items() for kind in KINDS)
            exported = team.directory.with_name(f"export-{number}")
            team.run("apply", "--write", exported)
            assert "No changes" in team.run("apply", "-f", exported, "--dry-run")

    check()
