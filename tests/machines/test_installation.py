"""Tests both kinds of installation on booted machines: the README's steps, and the playbook."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from sdk.views.vm import VmView
from tests.lab.guests.tpm_guest import read_secret, state_file, store_secret
from tests.machines.cluster import COMMAND_LIMIT_S, Cluster
from tests.machines.debian_root import ensure_debian
from tests.machines.emulator import M1, M2, SINGLE, TIMEOUT_FACTOR, Machine, wait_for
from tests.machines.guests import Guest, tiny_guest
from tests.machines.installation import ensure_archives, ensure_single_disk, site
from tests.machines.journals import Journals
from tests.machines.slot import Slot
from tests.machines.sources import copy_sources

pytestmark = pytest.mark.machines

NOVACRON = f"NOVACRON_TIMEOUT_FACTOR={TIMEOUT_FACTOR} novacron"
MIGRATION_PORT = 49_215


@pytest.fixture
def single(pytestconfig: pytest.Config, slot: Slot, journals: Journals) -> Iterator[Machine]:
    """Boot the machine on which the README's steps were run, up to `novacron up`."""
    debian = ensure_debian(pytestconfig.getoption("debian"))
    disks = ensure_single_disk(debian)
    slot.create(disks / "key")
    with slot.entered():
        SINGLE.create_disk(disks / f"{SINGLE.name}.raw")
        SINGLE.power_on(slot.link, debian)
        SINGLE.wait_for_boot(slot.link)
        copy_sources(SINGLE)
        yield SINGLE
        journals.read(SINGLE)
    assert journals.take_refusals() == []


@pytest.fixture(scope="session")
def archives(pytestconfig: pytest.Config) -> Path:
    return ensure_archives(ensure_debian(pytestconfig.getoption("debian")))


def test_firewall_admits_only_nodes_to_migration_ports(cluster: Cluster) -> None:
    from_node = M2.attempt(f"timeout 60 bash -c ': </dev/tcp/{M1.address}/{MIGRATION_PORT}'")
    assert "Connection refused" in from_node.stderr
    with pytest.raises(TimeoutError):
        socket.create_connection((M1.address, MIGRATION_PORT), timeout=10)


def test_playbook_changes_nothing_on_the_booted_machines(archives: Path, cluster: Cluster) -> None:
    outcome = site(archives).play("site", "--timeout=300", limit_s=COMMAND_LIMIT_S).checked()

    assert outcome.changed == {"cp": 0, "m1": 0, "m2": 0}


def test_one_machine_gets_its_vms_back_after_a_reboot(single: Machine, slot: Slot) -> None:
    def running_guest(generation: int) -> Guest | None:
        shown = single.attempt(f"{NOVACRON} vm show web -o json")
        vm = msgspec.json.decode(shown.stdout if shown.returncode == 0 else "{}", type=VmView)
        is_running = vm.status.phase == "Running" and vm.status.generation >= generation
        return Guest(single, vm).wait_for_agent() if is_running else None

    single.run(f"{NOVACRON} up --install")
    single.run(f"{NOVACRON} vm create web {tiny_guest()} --disk root=1")
    guest = wait_for(lambda: running_guest(1), "the VM")
    assert guest.vm.status.virtualization == "kvm"
    checksums = guest.write()

    boot_id = single.run("cat /proc/sys/kernel/random/boot_id")
    single.attempt("systemctl reboot")
    single.disconnect()
    wait_for(
        lambda: single.attempt("cat /proc/sys/kernel/random/boot_id").stdout not in ("", boot_id),
        "the reboot",
    )
    single.wait_for_boot(slot.link)

    generation = guest.vm.status.generation + 1
    assert wait_for(lambda: running_guest(generation), "the VM").checksums() == checksums


def test_one_machine_keeps_the_secret_in_a_tpm(single: Machine) -> None:
    def novacron(command: str) -> str:
        return single.run(f"{NOVACRON} {command}")

    def booted(name: str) -> Guest:
        vm = msgspec.json.decode(novacron(f"vm show {name} -o json"), type=VmView)
        return Guest(single, vm).wait_for_agent()

    novacron("up --install")
    novacron(f"vm create pc --tpm {tiny_guest()} --disk root=1")
    guest = booted("pc")
    assert "(enforce)" in single.run("cat /proc/$(pidof swtpm)/attr/current")
    secret = store_secret(guest)

    novacron("vm stop pc")
    novacron("vm start pc")
    assert read_secret(guest.wait_for_agent()) == secret

    novacron("vm stop pc")
    single.run(f"test -s {state_file(guest.vm.id)} && truncate -s 0 {state_file(guest.vm.id)}")
    novacron("vm start pc")
    assert read_secret(guest.wait_for_agent()) == secret

    secret = store_secret(guest)
    novacron("backup run pc")
    (backup,) = novacron("backup ls --vm pc -o name").split()
    novacron("vm rm pc --yes")
    single.run(f"test ! -e {state_file(guest.vm.id)}")
    novacron(f"backup restore {backup} --name restored")
    assert read_secret(booted("restored")) == secret
