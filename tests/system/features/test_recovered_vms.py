"""Real guests that are newer than a restored backup become ordinary VMs, without a restart."""

from __future__ import annotations

import json
from itertools import chain
from typing import Any

import pytest

from tests.lab.faults import disaster
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.tpm_guest import read_secret, store_secret
from tests.lab.layout import GUEST_BRIDGE, GUEST_SUBNET, NODE_STATE_DIR
from tests.lab.observers.audit import virsh
from tests.lab.observers.leaks import files_revealing
from tests.lab.scenarios.ceph_lab import IMAGE, RBD, CephLab, ceph_lab
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, wait_for

pytestmark = [pytest.mark.lab, pytest.mark.long]

NETWORK = f"network create office --bridge {GUEST_BRIDGE} --subnet {GUEST_SUBNET}.0/24"
USER_DATA = "recovered-without-being-stored-in-clear"
NAMES = ("kept", "local", "fast", "web-1", "web-2")


def shown(cluster: CephLab, command: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(cluster.novacron(f"{command} -o json"))
    return document


def facts_of(cluster: CephLab, name: str) -> tuple[object, ...]:
    vm = cluster.api.vm(name)
    return vm.id, vm.spec, vm.labels, vm.protected, qemu_pid(cluster.node_of(vm), vm.id)


def make_changes(cluster: CephLab) -> None:
    """Do what the backup will lack."""
    user_data = cluster.scratch / "user-data"
    user_data.write_text(f"#!/bin/sh\n# {USER_DATA}\n")
    cluster.secrets.append(USER_DATA)
    cluster.novacron(f"{NETWORK} --first {GUEST_SUBNET}.50")
    cluster.add_image("newer")
    options = f"--image newer --nic office --user-data {user_data}"
    cluster.create_vm("local", "default", f"{options} --tpm")
    cluster.create_vm("fast", RBD, options)
    cluster.novacron("vm snapshot create local before")
    cluster.novacron("vm protect fast")
    cluster.novacron("vm set kept --no-expiry")
    cluster.novacron("vm-group set web --count 2")
    wait_for(lambda: shown(cluster, "vm-group show web")["ready_members"] == 2, "a second member")


def restore_and_recover(cluster: CephLab) -> None:
    disaster.lose_etcd(cluster.lab)
    assert disaster.restore(cluster.lab, cluster.scratch / "backup").returncode == 0
    cluster.lab.start_replicas()
    wait_for(
        lambda: "then add --confirm" in cluster.novacron("cluster restore-review", check=False),
        "the nodes' reports",
    )
    review = shown(cluster, "cluster restore-review")
    assert sorted(vm["name"] for vm in review["unrecorded"]) == ["fast", "local", "web-2"]
    assert "kept" in {action["vm_name"] for action in review["actions"]}

    output = cluster.novacron("cluster restore-review --recover", check=False)
    assert output.count("its network 'office' is missing") == 2, output
    cluster.novacron(f"{NETWORK} --first {GUEST_SUBNET}.50")
    cluster.novacron(f"vm create next --stopped --nic office {GUEST_OPTIONS}")
    assert f"{GUEST_SUBNET}.52" in cluster.novacron("vm show next")
    cluster.novacron("vm rm next --yes")
    print(cluster.novacron("cluster restore-review --recover"))

    cluster.novacron("vm set kept --no-expiry")
    cluster.novacron("vm-group set web --count 2 --confirm")
    review = shown(cluster, "cluster restore-review")
    assert (review["actions"], review["unrecorded"]) == ([], [])
    cluster.novacron("cluster restore-review --confirm")


def test_newer_vms_are_recovered_and_then_migrate_and_are_backed_up() -> None:
    with ceph_lab() as cluster:
        cluster.create_vm("kept", "default", f"--image {IMAGE} --for 2h")
        cluster.novacron(f"template create web --image {IMAGE} --disk root=1 {GUEST_OPTIONS}")
        cluster.novacron("vm-group create web --template web --count 1")
        cluster.booted("web-1")
        cluster.novacron(f"cluster backup {cluster.scratch / 'backup'}")
        make_changes(cluster)
        secret = store_secret(cluster.booted("local"))
        for at_mib, name in enumerate(NAMES):
            cluster.booted(name).write(at_mib)
        checksums = {name: cluster.checksum(name) for name in NAMES}
        assert len({cluster.image_checksum, *checksums.values()}) == len(NAMES) + 1
        before = {name: facts_of(cluster, name) for name in NAMES}

        restore_and_recover(cluster)

        assert {name: facts_of(cluster, name) for name in NAMES} == before
        for name in NAMES:
            node = cluster.guest(name).node
            cluster.novacron(f"vm migrate {name}")
            assert cluster.guest(name).node != node
            assert cluster.checksum(name) == checksums[name]
            cluster.novacron(f"backup restore {cluster.take_backup(name)} --name check")
            assert cluster.checksum("check") == checksums[name]
            assert name != "local" or read_secret(cluster.booted("check")) == secret
            cluster.novacron("vm rm check --yes")
        for command in ("stop local", "snapshot revert local before --yes", "start local"):
            cluster.novacron(f"vm {command}")
        assert cluster.checksum("local") == cluster.image_checksum
        domains = [virsh(node, "list", "--all", "--name").split() for node in cluster.lab.nodes]
        assert sorted(chain(*domains)) == sorted(vm.id for vm in cluster.api.vms())
        records = [node.inside(NODE_STATE_DIR) for node in cluster.lab.nodes]
        assert files_revealing(records, [USER_DATA]) == []
