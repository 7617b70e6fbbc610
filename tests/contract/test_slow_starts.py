"""Tests starts that outlast the time limit of the agent's call, with real libvirt and QEMU."""

from __future__ import annotations

import asyncio
import fcntl
import shutil
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import BinaryIO

import pytest

from agent.libvirt import connection
from shared.derived.states import RUNNING_POWERS
from shared.messages.protocol import Intent, VmReport
from shared.model import ObservedPower
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.contract import hypervisor_worlds
from tests.contract.agent_on_libvirt import VM, LibvirtNode, agent_on
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.lab.guests.guest_image import ensure_guest_artefacts
from tests.worlds.contract.hypervisor import until

pytestmark = pytest.mark.libvirt


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        # To remember a file's owner, libvirt would open the kernel itself, with the domain locked.
        process.kill()
        with (process.root / "etc/libvirt/qemu.conf").open("a") as settings:
            settings.write("remember_owner = 0\n")
        process.start()
        process.virsh("capabilities")  # libvirt's first probe of QEMU is slow, too
        yield process


@pytest.fixture
def kernel(libvirtd: LibvirtProcess, monkeypatch: pytest.MonkeyPatch) -> Iterator[BinaryIO]:
    """Return the guest's kernel with a file lease: QEMU cannot open it until it is closed here."""
    directory = libvirtd.root / "artefacts"
    shutil.copytree(ensure_guest_artefacts(), directory)
    monkeypatch.setattr(hypervisor_worlds, "ensure_guest_artefacts", lambda: directory)
    with (directory / "tiny-kernel").open("r+b") as file:
        # The default signal for the holder of a lease would end this process.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield file
    shutil.rmtree(directory)


@pytest.fixture
async def node(
    libvirtd: LibvirtProcess, kernel: BinaryIO, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[LibvirtNode]:
    """Return a node whose agent has given up its call, while libvirt still starts the VM."""

    async def has_given_up() -> bool:
        is_opening = fcntl.fcntl(kernel, fcntl.F_GETLEASE) != fcntl.F_WRLCK
        return is_opening and "no response from libvirt" in caplog.text

    async with agent_on(libvirtd) as made:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(connection, "CALL_TIMEOUT_S", 2.0)
            made.want()
            await until(has_given_up, "the end of the call")
        yield made
        kernel.close()


async def assert_nothing_is_reported(node: LibvirtNode) -> None:
    await asyncio.sleep(2)
    assert await node.agent.list_domains() == ((), ())
    assert node.reports == []
    assert (await node.driver.domain(VM)).power is ObservedPower.PAUSED


async def first_report(node: LibvirtNode) -> VmReport:
    return await node.until(lambda report: True)


async def test_a_slow_start_is_reported_once_the_guest_runs_also_by_a_new_agent(
    node: LibvirtNode, kernel: BinaryIO
) -> None:
    await assert_nothing_is_reported(node)
    await node.start_agent()
    await node.driver.wait_connected()
    node.want()
    await assert_nothing_is_reported(node)

    kernel.close()

    report = await first_report(node)
    assert (report.power, report.fault) == (ObservedPower.RUNNING, None)


async def test_a_slow_start_that_fails_is_reported_with_its_error(
    node: LibvirtNode, kernel: BinaryIO
) -> None:
    kernel.truncate(0)
    kernel.close()

    report = await first_report(node)
    assert (report.power, report.permit_used) == (ObservedPower.FAILED, True)
    assert "could not load kernel" in report.fault.detail


async def test_a_shutdown_ends_a_slow_start(node: LibvirtNode) -> None:
    request = GuestRequest(kind=RequestKind.SHUTDOWN, number=1, generation=1, deadline_s=3600)
    node.want(intent=Intent.STOP, permitted=False, request=request)

    report = await first_report(node)
    assert report.power not in RUNNING_POWERS
    assert (report.answered_request, report.fault) == (1, None)
