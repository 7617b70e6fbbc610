"""Tests how fence agents are run and judged, with an agent of a few lines in their place."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.power.agents import (
    AGENTS,
    device_faults,
    identity,
    limit_s,
    off_limit_s,
    outlet,
    text_for,
)
from controlplane.power.device_groups import Action
from controlplane.power.fence_agents import FenceAgents, agent_input, reason_in
from controlplane.power.port import PowerFailed
from shared.model import Node, NodeState
from shared.parts.node_power import PowerDevice
from shared.runtime.tracing import bound
from tests.log_lines import collected
from tests.worlds.samples.power import (
    IPMI,
    PASSWORD,
    RING,
    answer,
    heard,
    install_agent,
    node_with,
)

SECOND = replace(IPMI, address="10.0.0.12")
STRIP = PowerDevice(agent="fence_apc_snmp", address="pdu-a", plug="3")


@pytest.fixture
def agents(tmp_path: Path) -> FenceAgents:
    install_agent(tmp_path)
    (tmp_path / "ipmitool").touch(mode=0o755)
    return FenceAgents(RING, f"{tmp_path}:/usr/bin:/bin", deadline_s=5)


def heard_node(*devices: PowerDevice, password: str = PASSWORD) -> Node:
    """Return a node whose devices have said "on" while it was connected."""
    return node_with(*devices, password=password, is_online=True)


def given(directory: Path) -> list[str]:
    return (directory / "given").read_text().split("\n--\n")[:-1]


async def test_an_agent_is_given_all_on_standard_input(agents: FenceAgents, tmp_path: Path) -> None:
    answer(tmp_path, "10.0.0.11", "exit 0")
    await agents.off(heard_node(replace(IPMI, port=6230)))

    lines = given(tmp_path)[0].splitlines()
    assert lines[0] == 'action="off"'
    assert {'ip="10.0.0.11"', 'ipport="6230"', 'username="admin"'} < set(lines)
    assert {'cipher="17"', 'lanplus="1"', f'password="{PASSWORD}"'} < set(lines)


async def test_only_status_0_proves_that_a_node_is_off(agents: FenceAgents, tmp_path: Path) -> None:
    node = heard_node(IPMI)
    answer(tmp_path, "10.0.0.11", "echo 'Status: OFF'; exit 2")
    await agents.status(node)
    with pytest.raises(PowerFailed):
        await agents.off(node)
    answer(tmp_path, "10.0.0.11", "echo 'Success: Powered OFF'; exit 1")
    with pytest.raises(PowerFailed, match=r"at 10\.0\.0\.11: it failed without an error message"):
        await agents.off(node)


async def test_all_devices_of_a_group_must_be_off(agents: FenceAgents, tmp_path: Path) -> None:
    answer(tmp_path, "10.0.0.11", "exit 0")
    answer(tmp_path, "10.0.0.12", "echo 'Connection timed out' >&2; exit 1")
    with pytest.raises(PowerFailed, match=r"10\.0\.0\.12: Connection timed out: the device does"):
        await agents.off(heard_node(IPMI, SECOND))


async def test_device_results_are_logged_for_their_operation_without_passwords(
    agents: FenceAgents, tmp_path: Path
) -> None:
    answer(tmp_path, "10.0.0.11", "exit 0")
    answer(tmp_path, "10.0.0.12", f"echo 'Connection timed out {PASSWORD}' >&2; exit 1")
    with collected() as lines, bound(operation="op-1"):
        await agents.status(heard_node(IPMI))
        with pytest.raises(PowerFailed):
            await agents.off(heard_node(IPMI, SECOND))
    done, failed = lines.about(operation="op-1")
    assert done.endswith("fence_ipmilan at 10.0.0.11, off: done")
    assert "10.0.0.12, off: failed: Connection timed out" in failed
    assert PASSWORD not in failed


async def test_the_next_group_is_tried_after_a_failure(agents: FenceAgents, tmp_path: Path) -> None:
    answer(tmp_path, "10.0.0.11", "exit 1")
    answer(tmp_path, "10.0.0.12", "exit 0")
    await agents.off(heard_node(replace(SECOND, group=2), IPMI))
    assert ['ip="10.0.0.11"' in text for text in given(tmp_path)] == [True, False]

    answer(tmp_path, "10.0.0.11", "exit 0")
    await agents.off(heard_node(IPMI, replace(SECOND, group=2)))
    assert len(given(tmp_path)) == 3


IS_OFF = 'case "$given" in *status*) exit 2;; *) exit 0;; esac'
IS_ON = "exit 0"


def actions(directory: Path) -> list[str]:
    """Return what the agents were asked for, each with the end of its device's address."""
    return [
        re.sub(r'(?s)action="(\w+)"\nip="[\d.]*?(\d+)".*', r"\1 \2", text)
        for text in given(directory)
    ]


async def test_off_proves_nothing_before_a_device_has_said_on(
    agents: FenceAgents, tmp_path: Path
) -> None:
    node = replace(node_with(IPMI), state=NodeState.SILENT)
    answer(tmp_path, "10.0.0.11", IS_OFF)
    with pytest.raises(
        PowerFailed, match=r"may belong to another machine.*novacron node confirm-off kvm1"
    ):
        await agents.off(node)
    assert actions(tmp_path) == ["status 11"]

    noted: list[str] = []

    async def note(devices: Collection[str]) -> None:
        noted.extend(devices)

    answer(tmp_path, "10.0.0.11", IS_ON)
    await agents.off(node, note=note)
    assert actions(tmp_path)[1:] == ["status 11", "off 11"]

    answer(tmp_path, "10.0.0.11", IS_OFF)
    await agents.off(node, noted)
    assert actions(tmp_path)[3:] == ["off 11"]


async def test_a_group_with_one_wrong_outlet_is_left_as_it_is(
    agents: FenceAgents, tmp_path: Path
) -> None:
    third = replace(IPMI, address="10.0.0.13", group=2)
    for device, does in ((IPMI, IS_ON), (SECOND, IS_OFF), (third, IS_ON)):
        answer(tmp_path, device.address, does)
    await agents.off(node_with(IPMI, SECOND, third))
    assert sorted(actions(tmp_path)[:2]) == ["status 11", "status 12"]
    assert actions(tmp_path)[2:] == ["status 13", "off 13"]


async def test_a_device_that_does_not_answer_is_not_off(
    agents: FenceAgents, tmp_path: Path
) -> None:
    answer(tmp_path, "10.0.0.11", 'case "$given" in *status*) exit 1;; *) exit 0;; esac')
    with pytest.raises(PowerFailed):
        await agents.off(node_with(IPMI))


async def test_a_device_of_another_machine_is_neither_switched_off_nor_on(
    agents: FenceAgents, tmp_path: Path
) -> None:
    node = replace(heard_node(IPMI), power=heard(IPMI, is_on=False))
    with pytest.raises(PowerFailed, match="address or plug is wrong"):
        await agents.off(node)
    with pytest.raises(PowerFailed, match="power it on manually"):
        await agents.on(node)
    assert not (tmp_path / "given").exists()


async def test_power_returns_from_the_strip_to_the_controller(
    agents: FenceAgents, tmp_path: Path
) -> None:
    for device in (IPMI, SECOND):
        answer(tmp_path, device.address, "exit 0")
    await agents.on(heard_node(IPMI, replace(SECOND, group=2)))
    assert ['ip="10.0.0.12"' in text for text in given(tmp_path)] == [True, False]
    assert all('action="on"' in text for text in given(tmp_path))


@pytest.mark.parametrize("then", ["wait", "exit 0"])
async def test_an_agent_that_hangs_is_ended_with_its_children(tmp_path: Path, then) -> None:
    install_agent(tmp_path)
    answer(tmp_path, "10.0.0.11", f"sleep 60 & echo $! > {tmp_path}/child; {then}")
    agents = FenceAgents(RING, f"{tmp_path}:/usr/bin:/bin", deadline_s=0.5)
    with pytest.raises(PowerFailed, match=r"no response within 0\.5 s"):
        await agents.off(heard_node(IPMI))
    await until_gone(int((tmp_path / "child").read_text()))


async def test_the_pipe_of_a_killed_agent_is_read_to_its_end(tmp_path: Path) -> None:
    install_agent(tmp_path)
    answer(tmp_path, "10.0.0.11", f"setsid sh -c 'sleep 0.8; touch {tmp_path}/closed' & wait")
    agents = FenceAgents(RING, f"{tmp_path}:/usr/bin:/bin", deadline_s=0.5)
    with pytest.raises(PowerFailed):
        await agents.off(heard_node(IPMI))
    assert (tmp_path / "closed").exists()


async def test_an_agent_is_ended_with_the_call(agents: FenceAgents, tmp_path: Path) -> None:
    answer(
        tmp_path,
        "10.0.0.11",
        f"echo $$ > {tmp_path}/pid.new; mv {tmp_path}/pid.new {tmp_path}/pid; sleep 60",
    )
    call = asyncio.ensure_future(agents.off(heard_node(IPMI)))
    await until((tmp_path / "pid").exists)
    call.cancel()
    await asyncio.wait([call])
    await until_gone(int((tmp_path / "pid").read_text()))


async def until_gone(process_id: int) -> None:
    await until(lambda: has_ended(process_id))


async def until(is_so: Callable[[], bool]) -> None:
    async with asyncio.timeout(5):
        while not is_so():  # noqa: ASYNC110 - other processes set no event
            await asyncio.sleep(0.01)


def has_ended(process_id: int) -> bool:
    """Return whether a process has ended; a zombie has."""
    try:
        state = Path(f"/proc/{process_id}/stat").read_text().rpartition(") ")[2][0]
    except OSError:
        return True
    return state == "Z"


async def test_an_address_gets_one_call_at_a_time(agents: FenceAgents, tmp_path: Path) -> None:
    busy = tmp_path / "busy"
    answer(tmp_path, "10.0.0.11", f"mkdir {busy} || exit 1; sleep 0.1; rmdir {busy}; exit 0")
    nodes = [heard_node(replace(IPMI, port=port)) for port in (1, 2, 3)]
    await asyncio.gather(*(agents.off(node) for node in nodes))


async def test_addresses_do_not_wait_for_each_other(agents: FenceAgents, tmp_path: Path) -> None:
    meeting = "n=0; while [ ! -e {there} ] && [ $n -lt 40 ]; do sleep 0.1; n=$((n+1)); done; "
    for device, other in ((IPMI, SECOND), (SECOND, IPMI)):
        here, there = tmp_path / f"at-{device.address}", tmp_path / f"at-{other.address}"
        answer(
            tmp_path, device.address, f"touch {here}; {meeting.format(there=there)} [ -e {there} ]"
        )
    await agents.off(heard_node(IPMI, SECOND))


async def test_missing_fence_agent_or_tool_is_named_with_its_package(tmp_path: Path) -> None:
    agents = FenceAgents(RING, str(tmp_path))
    with pytest.raises(PowerFailed, match="apt-get install fence-agents"):
        await agents.off(heard_node(IPMI))
    install_agent(tmp_path)
    for name in ("dirname", "cat", "sed"):
        (tmp_path / name).symlink_to(f"/bin/{name}")
    answer(tmp_path, "10.0.0.11", "exit 1")
    with pytest.raises(PowerFailed, match="apt-get install ipmitool"):
        await agents.off(heard_node(IPMI))


async def test_only_the_programs_of_the_chosen_way_are_missed(tmp_path: Path) -> None:
    strip = PowerDevice(agent="fence_apc", address="pdu-a", plug="3", user="apc")
    install_agent(tmp_path, "fence_apc")
    for name in ("dirname", "cat", "sed"):
        (tmp_path / name).symlink_to(f"/bin/{name}")
    answer(tmp_path, "pdu-a", "exit 1")
    agents = FenceAgents(RING, str(tmp_path))
    for options, package in (({}, "telnet"), ({"ssh": "1"}, "openssh-client")):
        with pytest.raises(PowerFailed, match=f"apt-get install {package}"):
            await agents.off(heard_node(replace(strip, options=options)))


async def test_a_failure_never_shows_the_password(agents: FenceAgents, tmp_path: Path) -> None:
    answer(tmp_path, "10.0.0.11", "echo 'cannot run: -P hunter2' >&2; exit 1")
    with pytest.raises(PowerFailed, match="cannot run: -P …"):
        await agents.off(heard_node(IPMI, password="hunter2"))


async def test_a_node_without_devices_says_how_to_add_them(agents: FenceAgents) -> None:
    with pytest.raises(PowerFailed, match="novacron node power set kvm1"):
        await agents.off(replace(heard_node(IPMI), power=None))


async def test_a_password_of_another_node_does_not_open(agents: FenceAgents) -> None:
    with pytest.raises(PowerFailed, match="damaged"):
        await agents.off(replace(heard_node(IPMI), id="node-2"))


def test_an_snmp_password_is_the_community_up_to_version_2() -> None:
    agent = AGENTS["fence_apc_snmp"]
    assert 'community="p"' in agent_input(agent, STRIP, "p", Action.OFF)
    private = replace(STRIP, user="u", options={"snmp_version": "3", "snmp_sec_level": "authPriv"})
    text = agent_input(agent, private, "p", Action.OFF)
    assert 'password="p"\nsnmp_priv_passwd="p"\n' in text
    assert "community" not in text


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (
            "2026-12-20 18:40:00,123 ERROR: Couldn't get power information\n\n"
            "2026-12-20 18:40:00,123 ERROR: Please use '-h' for usage\n",
            "Couldn't get power information: check user, password",
        ),
        ("Failed: Timed out waiting to power OFF\n", "lack permission to control power: check"),
        ("(<urllib3.connection.Connection object at 0x7f3a>: Refused)", "(Refused): the device"),
        ("something else\n", "something else"),
        ("", "it failed without an error message"),
    ],
)
def test_the_last_line_is_the_reason(text: str, reason: str) -> None:
    assert reason in reason_in(text)


def faults(device: PowerDevice, password: str | None = "p") -> Sequence[str]:
    return [f"{f.pointer}: {f.message}" for f in device_faults(device, password, "")]


def test_every_fault_of_a_device_is_found_at_once() -> None:
    wrong = PowerDevice(
        agent="fence_ipmilan",
        address="10.0.0.11 -p 1",
        plug="1",
        user="a b",
        options={"cipher": "x", "ipmitool_path": "/bin/sh"},
    )
    found = "\n".join(faults(wrong, "a\naction=on"))
    for part in (
        "/address:",
        "/plug:",
        "/user:",
        "/password:",
        "/options/cipher:",
        "ipmitool_path",
    ):
        assert part in found
    assert faults(IPMI) == faults(IPMI, None) == []


@pytest.mark.parametrize(
    ("device", "expected"),
    [
        (replace(IPMI, agent="ipmilan"), "did you mean fence_ipmilan"),
        (replace(IPMI, agent="fence_nothing_like_it"), "supported agents: fence_ipmilan, "),
        (replace(IPMI, options={}), "/options/cipher: fence_ipmilan needs a number from 0 to 17"),
        (replace(IPMI, address="10.0.0.1:623"), "/address: must not include a port"),
        (replace(IPMI, options={"cipher": "17", "method": "cycle"}), "/options/method: is no"),
        (replace(STRIP, plug="1,2"), "/plug: must be one outlet"),
        (replace(STRIP, plug=""), "/plug: fence_apc_snmp needs one outlet"),
        (replace(STRIP, options={"snmp_version": "3"}), "/user: fence_apc_snmp needs a user"),
        (
            replace(STRIP, user="u", options={"snmp_version": "3"}),
            "/options/snmp_sec_level: is required, or commands are not authenticated: authNoPriv",
        ),
        (replace(IPMI, address="[fd00::1]"), "/address: must not have brackets"),
        (replace(IPMI, address="[fd00::1]:623"), "/address: must not have brackets"),
        (replace(IPMI, address="fe80::1"), "/address: is a link-local address"),
        (replace(IPMI, address="fe80::1%eth0"), "/address: must be a host name"),
        (replace(IPMI, address="fd00::xy"), "/address: must be a host name"),
        (
            PowerDevice(
                agent="fence_redfish", address="bmc", user="a", options={"systems_uri": "/"}
            ),
            "/options/systems_uri: is not a valid option; set it as the plug",
        ),
    ],
)
def test_a_fault_says_what_is_right(device: PowerDevice, expected: str) -> None:
    assert expected in "\n".join(faults(device))


def test_the_usual_port_makes_no_other_outlet() -> None:
    assert outlet(IPMI) == outlet(replace(IPMI, port=623, user="other"))
    assert outlet(IPMI) != outlet(replace(IPMI, port=6230))
    assert outlet(STRIP) == outlet(replace(STRIP, address="PDU-A"))
    assert outlet(STRIP) != outlet(replace(STRIP, plug="4"))
    assert outlet(replace(IPMI, address="FD00:0::1")) == outlet(replace(IPMI, address="fd00::1"))


def test_changed_settings_make_another_device() -> None:
    chained = PowerDevice(agent="fence_apc", address="pdu-a", plug="3", options={"switch": "1"})
    assert identity(IPMI) == identity(replace(IPMI, port=623, group=2, options={"cipher": "3"}))
    others = (
        replace(IPMI, agent="fence_ilo4"),
        replace(IPMI, address="10.0.0.12"),
        replace(IPMI, port=6230),
        replace(IPMI, user="other"),
        STRIP,
        replace(STRIP, plug="4"),
        chained,
        replace(chained, options={"switch": "2"}),
    )
    assert len({identity(each) for each in (IPMI, *others)}) == 1 + len(others)


def test_an_agent_runs_as_long_as_the_limits_that_it_is_given() -> None:
    slow = replace(IPMI, options={"cipher": "17", "power_timeout": "99"})
    assert limit_s(IPMI, switching=True) == 60
    assert limit_s(slow, switching=True) > 2 * 99
    assert limit_s(replace(slow, options={"login_timeout": "40"}), switching=False) >= 50
    assert off_limit_s([slow, IPMI]) == off_limit_s([slow])
    assert off_limit_s([slow, replace(IPMI, group=2)]) == off_limit_s([slow]) + off_limit_s([IPMI])


@pytest.mark.parametrize(
    ("agent", "expected"),
    [
        ("fence_ipmilan", "fd00::1"),
        ("fence_redfish", "[fd00::1]"),
        ("fence_apc_snmp", "udp6:[fd00::1]"),
        ("fence_apc", "fd00::1"),
    ],
)
def test_each_agent_gets_ipv6_addresses_in_its_own_notation(agent: str, expected: str) -> None:
    assert text_for(AGENTS[agent], "fd00::1") == expected
    assert text_for(AGENTS[agent], "10.0.0.1") == "10.0.0.1"
    assert text_for(AGENTS[agent], "pdu-a") == "pdu-a"
