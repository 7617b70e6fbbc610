"""Tests how an agent finds an uplink's fault, in a sysfs with a bond, a VLAN device and a guest."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from agent import doctor, ovn_host, uplink_host
from agent.config import OvnConfig
from agent.hypervisor.network_names import uplink_port
from agent.ovn_host import OvnHost
from shared.parts.ovn import UplinkFacts

PORT = uplink_port("wan")
FILES = {
    "br0": ("bridge/stp_state", f"brif/{PORT}", "lower_bond0.7", "lower_vnet0", "lower_veth0"),
    "bond0.7": ("brport/state", "lower_bond0"),
    "bond0": ("lower_eth0", "lower_eth1"),
    "eth0": ("device",),
    "eth1": ("device",),
    "vnet0": ("brport/state", "tun_flags"),
    "veth0": ("brport/state",),
    PORT: ("brport/state",),
}
NO_LINK = "bridge br0 has no link on eth0, eth1"
NOT_CONNECTED = "bridge br0 is not connected to Open vSwitch"


@pytest.fixture
def devices(tmp_path: Path) -> Path:
    values = {"carrier": "1", "brport/state": "3", "mtu": "9000"}
    for device, names in FILES.items():
        for name in (*names, "carrier", "mtu"):
            (tmp_path / device / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / device / name).write_text(f"{values.get(name, '')}\n")
    (tmp_path / "br0" / f"lower_{PORT}").touch()
    return tmp_path


def host_of(devices: Path) -> tuple[OvnConfig, OvnHost]:
    config = OvnConfig(address="127.0.0.1", uplinks={"wan": "br0"}, switch_run_dir=devices)
    return config, OvnHost(config, devices)


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({}, ""),
        ({"eth0/carrier": "0"}, ""),
        # A bond without link monitoring keeps its carrier.
        ({"eth0/carrier": "0", "eth1/carrier": None}, NO_LINK),
        ({"bond0/carrier": "0"}, NO_LINK),
        ({"bond0.7/brport/state": "4"}, NO_LINK),
        ({"br0/carrier": None}, "bridge br0 is down"),
        (
            {"br0/lower_bond0.7": None, "br0/lower_veth0": None},
            "bridge br0 has no port that leads out of the node",
        ),
        ({f"br0/brif/{PORT}": None}, NOT_CONNECTED),
        ({f"{PORT}/carrier": "0"}, NOT_CONNECTED),
        ({f"{PORT}/brport/state": "2"}, NOT_CONNECTED),
    ],
)
def test_uplink_has_a_fault_unless_a_packet_can_leave(
    devices: Path, changes: dict[str, str | None], fault: str
) -> None:
    for name, value in changes.items():
        if value is None:
            (devices / name).unlink()
        else:
            (devices / name).write_text(value)
    _, host = host_of(devices)
    assert host.uplinks() == (UplinkFacts(name="wan", bridge="br0", mtu=9000, fault=fault),)


def test_uplink_that_cannot_be_inspected_keeps_its_state(devices: Path) -> None:
    _, host = host_of(devices)
    known = host.uplinks()
    shutil.rmtree(devices)
    assert host.uplinks() == known
    assert host_of(devices)[1].uplinks() == ()


def test_doctor_names_a_missing_bridge(devices: Path) -> None:
    shutil.rmtree(devices / "br0")
    *_, finding = doctor.ovn(*host_of(devices))
    assert (finding.subject, finding.detail) == ("uplink wan", "there is no Linux bridge br0")


@pytest.mark.parametrize(
    ("error", "is_old", "fault"),
    [
        ("", False, ""),
        (None, False, "is not running"),
        ("br-int is not a bridge", False, "is failing"),
        ("", True, "hangs"),
    ],
)
def test_fault_of_the_gateway_service_is_reported_once_it_lasts(
    devices: Path, monkeypatch: pytest.MonkeyPatch, error: str | None, is_old: bool, fault: str
) -> None:
    status = devices / "status"
    monkeypatch.setattr(uplink_host, "GATEWAY_STATUS", status)
    if error is not None:
        status.write_text(error)
    if is_old:
        os.utime(status, (0, 0))
    config, host = host_of(devices)
    found = [each.detail for each in doctor.ovn(config, host) if each.subject == "routers"]
    assert found == [f"novacron-ovn-gateway {fault}"] * bool(fault)
    assert host.read()[0].gateway_service_fault == "", "a restart is no fault"
    monkeypatch.setattr(ovn_host, "GATEWAY_GRACE_S", 0.0)
    assert host.read()[0].gateway_service_fault == fault
    assert OvnHost(OvnConfig(address="127.0.0.1"), devices).gateway_service_fault() == ""
    status.write_text("")
    assert host.read()[0].gateway_service_fault == ""
