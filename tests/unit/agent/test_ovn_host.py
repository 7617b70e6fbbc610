"""Tests how an agent finds the state of OVN from pid files, devices and libvirt's errors."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent import doctor, ovn_host
from agent.config import AgentConfig, OvnConfig, check_identity
from agent.hypervisor.ovn_faults import OvnFault
from agent.libvirt.node.open_vswitch import OpenVswitch
from agent.libvirt.settings import LibvirtSettings
from agent.ovn_host import OvnHost
from shared.derived.findings import Verdict, unchecked
from shared.errors import ConfigInvalid, HypervisorError, SwitchUnavailable
from shared.runtime.config import load_config
from tests.worlds.agent.config import NODE

DAEMONS = ("ovsdb-server", "ovs-vswitchd", "ovn-controller")
# Locks pid files as Open vSwitch does, and wakes up often.
DAEMON = """
import fcntl, sys, time
files = [open(name, "w") for name in sys.argv[1:]]
for file in files:
    fcntl.lockf(file, fcntl.LOCK_EX)
print(flush=True)
while True:
    time.sleep(0.02)
"""
REFUSED = HypervisorError("internal error: Unable to add port nctap0123456789 to OVS bridge br-int")


class Machine:
    """One process stands in for all three daemons."""

    def __init__(self, root: Path) -> None:
        self.root, self.devices = root, root / "net"
        for device in ("br-int", "lo"):
            (self.devices / device).mkdir(parents=True)
        (self.devices / "lo/mtu").write_text("1500\n")
        self.config = OvnConfig(
            address="127.0.0.1",
            switch_run_dir=root,
            controller_run_dir=root,
            controller_program=root / "ovn-controller",
        )
        self.install("23.03.1")
        files = (root / f"{daemon}.pid" for daemon in DAEMONS)
        self.daemon = subprocess.Popen(
            [sys.executable, "-Sc", DAEMON, *files], stdout=subprocess.PIPE
        )
        assert self.daemon.stdout is not None
        with self.daemon.stdout as ready:
            ready.readline()

    def install(self, release: str) -> None:
        new = self.root / "new"
        new.write_text(f"#!/bin/sh\necho ovn-controller {release}\necho Open vSwitch Library 3.1.0")
        new.chmod(0o755)
        new.rename(self.config.controller_program)

    def host(self, address: str = "127.0.0.1") -> OvnHost:
        return OvnHost(replace(self.config, address=address), self.devices)

    def kill(self) -> None:
        self.daemon.kill()
        self.daemon.wait()


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    made = Machine(tmp_path)
    yield made
    made.kill()


def test_daemons_that_have_left_their_pid_files_do_not_run(machine: Machine) -> None:
    host = machine.host()
    assert (host.faults(), host.mtu) == (frozenset(), 1442)
    machine.kill()
    dead = {OvnFault.NO_DATABASE, OvnFault.NO_SWITCH, OvnFault.NO_CONTROLLER}
    assert host.faults() == dead
    findings = list(doctor.ovn(machine.config, host))
    assert {(each.verdict, each.detail) for each in findings} == {
        (Verdict.FAILED, fault.value) for fault in dead
    }


def test_pid_file_that_cannot_be_read_is_no_fault(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path, flags: int, really: Callable[..., int] = os.open) -> int:
        if str(path).endswith(".pid"):
            raise PermissionError(errno.EACCES, "Permission denied")
        return really(path, flags)

    machine.kill()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        assert machine.host().faults() == frozenset()
        findings = list(doctor.ovn(machine.config, machine.host()))
    assert [each.verdict for each in findings] == [unchecked("", "", "").verdict] * 3


def test_daemon_that_uses_no_cpu_hangs_until_it_does(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = machine.host()
    assert host.settled_faults() == frozenset()
    machine.daemon.send_signal(signal.SIGSTOP)
    os.waitpid(machine.daemon.pid, os.WUNTRACED)
    with monkeypatch.context() as patch:
        patch.setattr(ovn_host, "HANGS_AFTER_S", 0.3)
        assert machine.host().settled_faults() == {OvnFault.DATABASE_HANGS, OvnFault.SWITCH_HANGS}
    machine.daemon.send_signal(signal.SIGCONT)
    assert host.settled_faults() == frozenset()


def test_missing_bridge_and_address_are_faults(machine: Machine) -> None:
    (machine.devices / "br-int").rmdir()
    host = machine.host("192.0.2.77")
    assert (host.faults(), host.mtu) == ({OvnFault.NO_BRIDGE, OvnFault.NO_ADDRESS}, 0)


def test_conntrack_table_is_high_from_80_percent_until_it_falls_below_70(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ovn_host, "CONNTRACK_DIR", machine.root)
    host, count_file = machine.host(), machine.root / "nf_conntrack_count"
    (machine.root / "nf_conntrack_max").write_text("100\n")
    seen = []
    for count in (79, 81, 75, None, 69, 75):
        count_file.unlink(missing_ok=True)
        if count is not None:
            count_file.write_text(f"{count}\n")
        seen.append(host.read()[0].conntrack_high)
    assert seen == [False, True, True, True, False, False]


def test_tunnels_over_ipv6_carry_less(machine: Machine) -> None:
    host = machine.host("::1")
    if host.faults():
        pytest.skip("this machine has no IPv6")
    assert host.mtu == 1422


def test_release_follows_an_upgrade_and_outlasts_its_unpacking(machine: Machine) -> None:
    host = machine.host()
    assert host.release() == "23.03.1"
    machine.config.controller_program.rename(machine.root / "old")
    assert host.release() == "23.03.1"
    time.sleep(0.02)  # a tick of the file system's clock
    machine.install("25.03.0")
    assert (host.release(), machine.host().release()) == ("23.03.1", ""), "the old daemon runs"
    machine.kill()
    assert host.release() == "25.03.0"


async def test_refused_port_counts_as_a_fault_for_a_time_that_grows(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch = OpenVswitch(LibvirtSettings(ovn=machine.config, network_dir=machine.devices))
    loop, now_s = asyncio.get_running_loop(), [1000.0]
    monkeypatch.setattr(loop, "time", lambda: now_s[0])

    async def down_for_s() -> float:
        began_s = now_s[0]
        while (facts := await switch.facts()) is not None and facts.switch_down:
            now_s[0] += 5
        return now_s[0] - began_s

    with pytest.raises(HypervisorError, match=r"^no memory$"), switch.plugging():
        raise HypervisorError("no memory")
    times = [await down_for_s()]
    for _ in range(6):
        with pytest.raises(SwitchUnavailable), switch.plugging():
            raise REFUSED
        times.append(await down_for_s())
    assert times == [0, 5, 10, 20, 40, 60, 60]


@pytest.mark.parametrize("address", ["node1.example", "10.0.0.1/24", "0.0.0.0", "fe80::1%eth0"])
def test_address_of_tunnels_must_be_an_ip_address_of_one_machine(
    address: str, tmp_path: Path
) -> None:
    file = tmp_path / "agent.toml"
    file.write_text(f'{NODE}[ovn]\naddress = "{address}"\n')
    with pytest.raises(ConfigInvalid) as refused:
        check_identity(load_config(file, AgentConfig, {}))
    assert [fault.pointer for fault in refused.value.errors] == ["/ovn/address"]
