"""Tests the Ansible role's queries of etcd members against real ones of both releases."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from yaml import safe_load

from controlplane.store import etcd_pb2
from tests.contract.store.etcd_process import EtcdCluster
from tests.contract.store.store_worlds import RELEASES, Release, raise_alarm
from tests.integration.etcd_role import REPOSITORY, ROLE, EtcdRole

pytestmark = pytest.mark.etcd

UPGRADE = REPOSITORY / "ansible/playbooks/upgrade.yml"
# As the role's `main` does it, before any member is started.
LOOK: list[dict[str, Any]] = [
    {"ansible.builtin.include_tasks": str(ROLE / "tasks/look.yml")},
    {
        "ansible.builtin.include_tasks": str(ROLE / "tasks/newcomer.yml"),
        "when": "not etcd_has_data",
    },
]


@pytest.fixture(params=RELEASES)
def three(request: pytest.FixtureRequest) -> Iterator[EtcdCluster]:
    with EtcdCluster(3, programs=request.param()) as cluster:
        yield cluster


def test_a_member_that_lost_its_data_is_not_started_empty(
    three: EtcdCluster, tmp_path: Path
) -> None:
    """The only other one that runs has no majority, and from 3.5 on answers nothing."""
    for index in (1, 2):
        three.kill(index)
    three.lose_data(2)
    refused = EtcdRole(three, tmp_path).play(LOOK)
    assert list(refused) == ["m2"]
    assert "with data: m0, m1" in refused["m2"]


@pytest.mark.long
def test_member_without_its_data_is_not_started_while_the_others_serve(
    three: EtcdCluster, tmp_path: Path
) -> None:
    three.kill(2)
    three.lose_data(2)
    refused = EtcdRole(three, tmp_path).play(LOOK)
    assert list(refused) == ["m2"]
    assert "replace_etcd_member -e novacron_member=m2" in refused["m2"]


@pytest.mark.long
def test_a_first_start_that_was_cut_off_goes_on(three: EtcdCluster, tmp_path: Path) -> None:
    role = EtcdRole(three, tmp_path)
    for index in (1, 2):
        three.kill(index)
        three.lose_data(index)
    assert set(role.play(LOOK)) == {"m1", "m2"}
    # What the role leaves there until a member has served.
    (three.data_directory(0) / "novacron-first-start").touch()
    assert role.play(LOOK) == {}


@pytest.mark.long
def test_role_refuses_a_data_directory_that_differs_from_the_present_one(
    three: EtcdCluster, tmp_path: Path
) -> None:
    """All members are down, and the inventory names another directory than before."""
    role = EtcdRole(three, tmp_path)
    for index in range(3):
        three.kill(index)
        data = three.data_directory(index)
        Path(f"{data}.settings").write_text(f"ETCD_NAME=m{index}\nETCD_DATA_DIR={data}\n")
    refused = role.play(LOOK, etcd_data_dir="{{ own.data }}-elsewhere")
    assert set(refused) == {"m0", "m1", "m2"}
    assert "change it back" in refused["m0"]


def test_an_upgrade_begins_with_members_that_do_not_serve(
    three: EtcdCluster, tmp_path: Path
) -> None:
    """Then one after the other: the second play stops at the first one that does not come back."""
    three.kill(1)
    plays = {play["name"]: play for play in safe_load(UPGRADE.read_text())}
    look, each = plays["Find unhealthy etcd members"], plays["Upgrade etcd's units"]
    tasks = [
        {"ansible.builtin.include_tasks": str(ROLE / f"tasks/{included['tasks_from']}.yml")}
        if (included := task.get("ansible.builtin.include_role"))
        else task
        for task in look["tasks"]
    ]
    order = tmp_path / "order"
    note = {"ansible.builtin.shell": f"echo {{{{ inventory_hostname }}}} >> {order}"}
    fails = {"ansible.builtin.fail": {"msg": "stuck"}, "when": "inventory_hostname == 'm0'"}
    kept = {key: each[key] for key in ("hosts", "serial", "any_errors_fatal")}
    assert each["roles"] == ["novacron.cluster.etcd"]

    failed = EtcdRole(three, tmp_path).play(tasks, kept | {"tasks": [note, fails]})

    assert list(failed) == ["m0"]
    assert order.read_text().split() == ["m1", "m0"]


@pytest.mark.long
@pytest.mark.parametrize("programs", RELEASES)
def test_of_five_members_two_that_are_lost_come_back(programs: Release, tmp_path: Path) -> None:
    """As `replace_etcd_member` does it: both go before the first is taken in again."""
    with EtcdCluster(5, programs=programs()) as five:
        for index in (3, 4):
            five.kill(index)
        role = EtcdRole(five, tmp_path)
        exchange = {
            "ansible.builtin.include_tasks": str(ROLE / "tasks/exchange.yml"),
            "loop": ["m3", "m4"],
            "loop_control": {"loop_var": "etcd_joining"},
            "vars": {
                "etcd_joining_url": "{{ hostvars[etcd_joining].own.peer }}",
                "etcd_joining_client_url": "{{ hostvars[etcd_joining].own.client }}",
            },
        }
        join = {
            "ansible.builtin.include_tasks": str(ROLE / "tasks/join.yml"),
            "vars": {"etcd_asked": "{{ hostvars.m0.etcd_own }}"},
        }
        serves = {"ansible.builtin.include_tasks": str(ROLE / "tasks/serves.yml")}
        alone = role.play([serves], {"hosts": "m3", "tasks": [join]})
        assert "Name all lost members" in alone["m3"]
        alive = exchange | {"loop": ["m1"]}
        assert list(role.play([serves], {"hosts": "m0", "tasks": [alive]})) == ["m0"]
        left = {"ansible.builtin.fail": {"msg": "{{ etcd_joins.cluster }}"}}
        messages = role.play(
            [serves], {"hosts": "m0", "tasks": [exchange]}, {"hosts": "m3", "tasks": [join, left]}
        )
        assert [f"m{index}=http" in messages["m3"] for index in range(5)] == [True] * 4 + [False]


@pytest.mark.long
@pytest.mark.parametrize("programs", RELEASES)
def test_a_member_serves_while_there_is_an_alarm(programs: Release, tmp_path: Path) -> None:
    with EtcdCluster(programs=programs()) as cluster:
        asyncio.run(raise_alarm(cluster, etcd_pb2.NOSPACE))
        serves = {"ansible.builtin.include_tasks": str(ROLE / "tasks/serves.yml")}
        check = {"ansible.builtin.assert": {"that": "etcd_serves"}}
        assert EtcdRole(cluster, tmp_path).play([serves, check]) == {}
