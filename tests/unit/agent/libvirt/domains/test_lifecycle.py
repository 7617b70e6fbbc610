"""Tests the reading of libvirt's domain states and reasons, also of an incoming domain."""

from __future__ import annotations

import contextlib
import errno
from unittest.mock import Mock, call

import libvirt
import pytest

from agent.libvirt.domains import flushing
from agent.libvirt.domains.autostarts import turn_off
from agent.libvirt.domains.hung import would_block
from agent.libvirt.domains.lifecycle import describe, observed_power, put_definition, undefine
from agent.libvirt.xml.domain import METADATA_NAMESPACE
from shared.errors import HypervisorError
from shared.model import ObservedPower

_P = ObservedPower


@pytest.mark.parametrize(
    ("state", "reason", "power"),
    [
        (libvirt.VIR_DOMAIN_RUNNING, libvirt.VIR_DOMAIN_RUNNING_BOOTED, _P.RUNNING),
        (libvirt.VIR_DOMAIN_BLOCKED, 0, _P.RUNNING),
        (libvirt.VIR_DOMAIN_SHUTDOWN, libvirt.VIR_DOMAIN_SHUTDOWN_USER, _P.RUNNING),
        (libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_USER, _P.PAUSED),
        (libvirt.VIR_DOMAIN_PMSUSPENDED, 0, _P.PAUSED),
        (libvirt.VIR_DOMAIN_CRASHED, libvirt.VIR_DOMAIN_CRASHED_PANICKED, _P.CRASHED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_SHUTDOWN, _P.SHUT_OFF),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_CRASHED, _P.CRASHED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_FAILED, _P.CRASHED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_DAEMON, _P.CRASHED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_DESTROYED, _P.STOPPED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_MIGRATED, _P.STOPPED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_SAVED, _P.STOPPED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_FROM_SNAPSHOT, _P.STOPPED),
        (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN, _P.UNKNOWN),
        (libvirt.VIR_DOMAIN_NOSTATE, 0, _P.UNKNOWN),
    ],
)
def test_a_state_and_its_reason_are_one_power(
    state: int, reason: int, power: ObservedPower
) -> None:
    assert observed_power(state, reason) is power


@pytest.mark.parametrize(
    ("state", "power"),
    [
        ([libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_STARTING_UP], _P.PAUSED),
        ([libvirt.VIR_DOMAIN_RUNNING, libvirt.VIR_DOMAIN_RUNNING_POSTCOPY], _P.RUNNING),
    ],
)
def test_a_guest_that_comes_in_is_told_though_its_xml_is_not(
    state: list[int], power: ObservedPower
) -> None:
    refused = libvirt.libvirtError("cannot acquire state change lock")
    refused.err = (libvirt.VIR_ERR_OPERATION_TIMEOUT, 0, "", 0, "", "", "", 0, 0)
    domain = Mock(spec=libvirt.virDomain)
    domain.metadata.return_value = f"<vm xmlns='{METADATA_NAMESPACE}' id='vm-a' generation='2'/>"
    domain.state.return_value = state
    domain.connect.return_value.getLibVersion.return_value = 11_003_000
    domain.controlInfo.return_value = [libvirt.VIR_DOMAIN_CONTROL_JOB, 0, 5_000]
    domain.XMLDesc.side_effect = refused
    info = describe(domain)
    assert info is not None
    assert (info.generation, info.power, info.virtualization) == (2, power, "")
    assert not domain.XMLDesc.called, "libvirt would keep the question for as long as the job takes"


@pytest.mark.parametrize(("command_ms", "blocks"), [(3, False), (5_000, True)])
def test_qemu_that_is_always_busy_hangs_only_if_one_command_lasts(
    command_ms: int, blocks: bool
) -> None:
    domain = Mock(spec=libvirt.virDomain)
    domain.connect.return_value.getLibVersion.return_value = 11_003_000
    domain.controlInfo.return_value = [libvirt.VIR_DOMAIN_CONTROL_OCCUPIED, 0, command_ms]
    assert would_block(domain) is blocks


def test_guest_that_stops_while_it_is_read_does_not_block() -> None:
    stopped = libvirt.libvirtError("domain is not running")
    stopped.err = (libvirt.VIR_ERR_OPERATION_INVALID, 0, "", 0, "", "", "", 0, 0)
    domain = Mock(spec=libvirt.virDomain)
    domain.connect.return_value.getLibVersion.return_value = 11_003_000
    domain.controlInfo.side_effect = stopped
    assert would_block(domain) is False


@pytest.mark.parametrize("starts", [False, True])
def test_a_guest_that_starts_while_it_is_undefined_is_not_taken_for_removed(starts: bool) -> None:
    """libvirt keeps such a guest running, as a transient domain."""
    gone = libvirt.libvirtError("Domain not found")
    gone.err = (libvirt.VIR_ERR_NO_DOMAIN, 0, "", 0, "", "", "", 0, 0)
    domain, connection = Mock(spec=libvirt.virDomain), Mock(spec=libvirt.virConnect)
    domain.metadata.return_value = f"<vm xmlns='{METADATA_NAMESPACE}' id='vm-a' generation='2'/>"
    domain.state.return_value = [libvirt.VIR_DOMAIN_SHUTOFF, 0]
    domain.isActive.return_value = False
    connection.lookupByName.side_effect = [domain, domain if starts else gone]
    if starts:
        with pytest.raises(HypervisorError, match="started while"):
            undefine(connection, "vm-a", 2)
    else:
        undefine(connection, "vm-a", 2)
    assert domain.undefineFlags.called


@pytest.mark.parametrize(
    ("number", "fails"), [(0, False), (errno.EACCES, False), (errno.EIO, True)]
)
def test_definition_is_flushed_after_its_rename(monkeypatch, tmp_path, number, fails):
    calls = Mock()
    calls.sync_directory.side_effect = OSError(number, "refused") if number else None
    monkeypatch.setattr(flushing, "sync_directory", calls.sync_directory)
    monkeypatch.setattr(flushing, "AUTOSTARTS", tmp_path / "missing")
    with pytest.raises(HypervisorError) if fails else contextlib.nullcontext():
        put_definition(calls, "<domain/>")
    assert [made[0] for made in calls.method_calls] == ["defineXMLFlags", "sync_directory"]


def test_autostart_is_flushed_after_it_is_turned_off(monkeypatch, tmp_path):
    calls = Mock()
    monkeypatch.setattr(flushing, "sync_directory", calls.sync_directory)
    monkeypatch.setattr(flushing, "AUTOSTARTS", tmp_path)
    calls.name.return_value = "vm-a"
    calls.metadata.return_value = f"<vm xmlns='{METADATA_NAMESPACE}' id='vm-a' generation='2'/>"

    assert turn_off(Mock(listAllDomains=lambda _: [calls])) == ("vm-a",)

    order = calls.method_calls.index
    assert order(call.setAutostart(0)) < order(call.sync_directory(tmp_path))
