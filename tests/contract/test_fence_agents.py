"""Tests the fence agents of Debian against simulated controllers and a power strip."""

from __future__ import annotations

import platform
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

from controlplane.power.agents import device_faults
from controlplane.power.fence_agents import SEARCH_PATH, FenceAgents
from controlplane.power.port import PowerFailed
from shared.model import Node
from shared.parts.node_power import PowerDevice
from tests.contract import limited_sockets, power_devices
from tests.contract.power_devices import PASSWORD, SYSTEM, USER, ipmi_controller, redfish_controller
from tests.contract.power_strip import power_strip
from tests.contract.store.certificates import certificates
from tests.worlds.samples.power import RING, node_with

pytestmark = pytest.mark.skipif(
    bool(power_devices.missing()),
    reason=f"real fence agents need: apt-get install {power_devices.missing()}",
)


IPV4, IPV6 = "127.0.0.1", "::1"
UNIT = Path(__file__).parents[2] / "systemd/novacron-controlplane.service"


@contextmanager
def ipmi_at(address: str, directory: Path) -> Iterator[PowerDevice]:
    with ipmi_controller(directory, address) as port:
        yield PowerDevice(
            agent="fence_ipmilan", address=address, port=port, user=USER, options={"cipher": "3"}
        )


@contextmanager
def redfish_at(address: str, directory: Path) -> Iterator[PowerDevice]:
    certificates(directory / "tls")
    of_member = [directory / "tls" / f"member.{kind}" for kind in ("crt", "key")]
    with redfish_controller(directory / "power", *of_member, address) as port:
        yield PowerDevice(
            agent="fence_redfish",
            address=address,
            port=port,
            plug=SYSTEM,
            user=USER,
            options={"ca": (directory / "tls" / "ca.crt").read_text()},
        )


@contextmanager
def strip_at(address: str, _: Path) -> Iterator[PowerDevice]:
    with power_strip(address) as strip:
        yield PowerDevice(
            agent="fence_apc_snmp",
            address=address,
            port=strip.port,
            plug="3",
            options={"snmp_version": "2c"},
        )


@pytest.fixture
def ipmi(tmp_path: Path) -> Iterator[PowerDevice]:
    with ipmi_at(IPV4, tmp_path) as device:
        yield device


@pytest.fixture
def redfish(tmp_path: Path) -> Iterator[PowerDevice]:
    with redfish_at(IPV4, tmp_path) as device:
        yield device


def node_behind(device: PowerDevice, password: str = PASSWORD, *, is_online: bool = False) -> Node:
    assert list(device_faults(device, password, "")) == []
    return node_with(device, password=password, is_online=is_online)


def limited(directory: Path, *agents: str) -> str:
    """Return a search path by which agents run under the limits of the control plane's unit."""
    found = re.search(r"(?m)^RestrictAddressFamilies=(.*)$", UNIT.read_text())
    assert found is not None
    programs = directory / "limited"
    programs.mkdir()
    for agent in agents:
        command = [sys.executable, limited_sockets.__file__, found[1], shutil.which(agent) or agent]
        (programs / agent).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        (programs / agent).chmod(0o755)
    return f"{programs}:{SEARCH_PATH}"


@pytest.mark.parametrize("kind", ["ipmi", "redfish"])
async def test_a_node_goes_off_and_on(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    node = node_behind(request.getfixturevalue(kind), is_online=True)
    agents = FenceAgents(RING)
    power = tmp_path / "power"
    await agents.status(node)

    await agents.off(node)
    assert power.read_text() == "0\n"
    await agents.status(node)
    await agents.off(node)

    await agents.on(node)
    assert power.read_text() == "1\n"


@pytest.mark.parametrize("kind", ["ipmi", "redfish"])
async def test_a_wrong_password_is_named(kind: str, request: pytest.FixtureRequest) -> None:
    node = node_behind(request.getfixturevalue(kind), "wrong")
    with pytest.raises(PowerFailed, match="check user, password"):
        await FenceAgents(RING).status(node)


async def test_a_certificate_of_an_unknown_ca_is_refused(redfish: PowerDevice) -> None:
    unknown = PowerDevice(
        agent=redfish.agent,
        address=redfish.address,
        port=redfish.port,
        plug=redfish.plug,
        user=redfish.user,
    )
    with pytest.raises(PowerFailed, match="specify that CA's certificate"):
        await FenceAgents(RING).off(node_behind(unknown))


async def test_a_machine_that_stays_on_is_no_success(ipmi: PowerDevice, tmp_path: Path) -> None:
    (tmp_path / "power.stuck").touch()
    slow = PowerDevice(
        agent=ipmi.agent,
        address=ipmi.address,
        port=ipmi.port,
        user=ipmi.user,
        options={**ipmi.options, "power_timeout": "4"},
    )
    with pytest.raises(PowerFailed, match="the machine is still on"):
        await FenceAgents(RING).off(node_behind(slow))


@pytest.mark.skipif(platform.machine() != "x86_64", reason="the filter names calls by their number")
@pytest.mark.parametrize("address", [IPV4, IPV6])
@pytest.mark.parametrize("device_at", [ipmi_at, redfish_at, strip_at])
async def test_a_device_switches_by_both_kinds_of_addresses(
    device_at: Callable[[str, Path], AbstractContextManager[PowerDevice]],
    address: str,
    tmp_path: Path,
) -> None:
    with device_at(address, tmp_path) as device:
        node = node_behind(device)
        agents = FenceAgents(RING, limited(tmp_path, device.agent))
        assert list((await agents.status(node)).values()) == [True]
        await agents.off(node)
        assert list((await agents.status(node)).values()) == [False]
        await agents.on(node)
        assert list((await agents.status(node)).values()) == [True]


async def test_a_machine_that_was_off_before_proves_nothing(
    ipmi: PowerDevice, tmp_path: Path
) -> None:
    (tmp_path / "power").write_text("0\n")
    with pytest.raises(PowerFailed, match="may belong to another machine"):
        await FenceAgents(RING).off(node_behind(ipmi))


@pytest.mark.parametrize("version", ["1", "2c"])
async def test_an_outlet_that_is_not_there_is_never_off(version: str) -> None:
    with power_strip(IPV4) as strip:
        wrong = PowerDevice(
            agent="fence_apc_snmp",
            address=IPV4,
            port=strip.port,
            plug="33",
            options={"snmp_version": version},
        )
        agents = FenceAgents(RING)
        said = await agents.status(node_behind(wrong))
        assert list(said.values()) == [False], "which makes it a finding for a connected node"
        with pytest.raises(PowerFailed, match="may belong to another machine"):
            await agents.off(node_behind(wrong))
        with pytest.raises(PowerFailed, match="check the plug"):
            await agents.off(node_behind(wrong, is_online=True))


async def test_an_outlet_in_an_unknown_state_is_not_off() -> None:
    with power_strip(IPV4) as strip:
        strip.outlets[3] = b"\x05"
        device = PowerDevice(agent="fence_apc_snmp", address=IPV4, port=strip.port, plug="3")
        agents, node = FenceAgents(RING), node_behind(device, is_online=True)
        with pytest.raises(PowerFailed, match="not known whether the outlet is on"):
            await agents.status(node)
        with pytest.raises(PowerFailed, match="not known whether the outlet is on"):
            await agents.off(node)


async def test_an_account_that_may_only_read_is_named(redfish: PowerDevice, tmp_path: Path) -> None:
    (tmp_path / "power.refused").touch()
    quick = PowerDevice(
        agent=redfish.agent,
        address=redfish.address,
        port=redfish.port,
        plug=redfish.plug,
        user=redfish.user,
        options={**redfish.options, "power_timeout": "2"},
    )
    agents, node = FenceAgents(RING), node_behind(quick)
    await agents.status(node)
    with pytest.raises(PowerFailed, match="may lack permission to control power: check that"):
        await agents.off(node)
