"""Tests calls to libvirt that outlive their caller, are cancelled, or lose their libvirtd."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import signal
import subprocess
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import libvirt
import pytest

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.connection_pool import (
    DETACHED_THREAD,
    ConnectionPool,
    close_quietly,
    open_connection,
    run_detached,
)
from shared.errors import DomainNotFound, HypervisorError, HypervisorUnavailable
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.source_tree import ROOT

pytestmark = pytest.mark.libvirt

WAIT_LIMIT_S = 30

# A process with a migration under way that will never end: asked to stop, it is to be gone at once.
_PROCESS = """
import asyncio, sys, time
from agent.libvirt import connection_pool
from shared.runtime.tasks import run_until_asked_to_stop

connection_pool.open_connection = lambda uri: None

def migrate(connection):
    print("begun", flush=True)
    time.sleep(600)

async def travel():
    await asyncio.wrap_future(connection_pool.run_detached("", migrate))

asyncio.run(run_until_asked_to_stop(travel()))
"""


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
async def link(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtLink]:
    made = LibvirtLink(
        libvirtd.uri,
        random.Random(1),
        lambda _: None,
        lambda: None,
        lambda *_: None,
        lambda *_: None,
        lambda *_: None,
    )
    running = asyncio.create_task(made.run())
    try:
        async with asyncio.timeout(WAIT_LIMIT_S):
            await made.wait_connected()
        yield made
    finally:
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


class LongWork:
    """Work that a test ends, and sees begin and end."""

    def __init__(self) -> None:
        self.begun = threading.Event()
        self.may_end = threading.Event()
        self.ended = threading.Event()

    def __call__(self, connection: libvirt.virConnect) -> str:
        self.begun.set()
        self.may_end.wait(WAIT_LIMIT_S)
        try:
            return str(connection.getHostname())
        finally:
            self.ended.set()


def detached_threads() -> set[threading.Thread]:
    return {each for each in threading.enumerate() if each.name == DETACHED_THREAD}


async def seen(event: threading.Event) -> None:
    assert await asyncio.to_thread(event.wait, WAIT_LIMIT_S)


async def test_long_work_answers_and_its_errors_are_named(link: LibvirtLink) -> None:
    work = LongWork()
    work.may_end.set()
    assert await link.run_long(work) == "node"
    with pytest.raises(DomainNotFound):
        await link.run_long(lambda connection: connection.lookupByName("nobody"))
    with pytest.raises(HypervisorError):
        await link.run_long(lambda connection: connection.defineXML("<domain/>"))


async def test_long_work_continues_after_its_caller_was_cancelled(link: LibvirtLink) -> None:
    work = LongWork()
    asking = asyncio.create_task(link.run_long(work))
    await seen(work.begun)
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    assert not work.ended.is_set()
    work.may_end.set()
    await seen(work.ended)


async def test_the_death_of_libvirtd_ends_the_wait_for_long_work(
    link: LibvirtLink, libvirtd: LibvirtProcess
) -> None:
    work = LongWork()
    asking = asyncio.create_task(link.run_long(work))
    await seen(work.begun)
    libvirtd.kill()
    try:
        with pytest.raises(HypervisorUnavailable):
            await asking
        with pytest.raises(HypervisorUnavailable):
            await link.run_long(work)
    finally:
        libvirtd.start()
    work.may_end.set()
    await seen(work.ended)


async def test_long_work_that_finds_libvirtd_dead_says_so(
    link: LibvirtLink, libvirtd: LibvirtProcess
) -> None:
    """The first error from libvirt's client looks like any other error."""

    def kill_and_ask(connection: libvirt.virConnect) -> str:
        libvirtd.kill()
        return str(connection.getHostname())

    try:
        with pytest.raises(HypervisorUnavailable):
            await asyncio.wrap_future(run_detached(libvirtd.uri, kill_and_ask))
    finally:
        libvirtd.start()


async def test_long_work_cancelled_before_its_start_never_begins(
    link: LibvirtLink, libvirtd: LibvirtProcess
) -> None:
    work = LongWork()
    work.may_end.set()
    earlier = detached_threads()
    libvirtd.signal_libvirtd(signal.SIGSTOP)
    try:
        asking = asyncio.create_task(link.run_long(work))
        await asyncio.sleep(0.5)
        asking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asking
        (thread,) = detached_threads() - earlier
        assert thread.is_alive(), "it still waits for its connection"
    finally:
        libvirtd.signal_libvirtd(signal.SIGCONT)
    await asyncio.to_thread(thread.join, WAIT_LIMIT_S)
    assert not thread.is_alive()
    assert not work.begun.is_set()


def test_a_process_ends_at_once_although_a_migration_is_under_way() -> None:
    process = subprocess.Popen(
        [sys.executable, "-c", _PROCESS], stdout=subprocess.PIPE, cwd=ROOT, text=True
    )
    try:
        assert process.stdout is not None, "it is a pipe"
        assert process.stdout.readline() == "begun\n"
        process.send_signal(signal.SIGTERM)
        assert process.wait(WAIT_LIMIT_S) == 0
    finally:
        process.kill()
        process.communicate()


def test_a_libvirtd_that_dies_in_a_call_is_no_fault_of_a_pool(debian_root: Path | None) -> None:
    with libvirt_process(debian_root) as process:

        def work(connection: libvirt.virConnect) -> None:
            process.kill()
            try:
                connection.listAllStoragePools()
            except libvirt.libvirtError as error:
                raise HypervisorError("the pool cannot be used") from error

        calls = ConnectionPool("test", process.uri, 1)
        with pytest.raises(HypervisorUnavailable, match="cannot be used"):
            calls.submit(work).result()
        calls.end()


@pytest.mark.usefixtures("link")  # for libvirt's event loop
async def test_an_error_does_not_keep_its_connection_open(libvirtd: LibvirtProcess) -> None:
    """Otherwise the event loop would close it with the error, and wait for a hung libvirtd."""
    objects = weakref.WeakSet()

    def work(connection: libvirt.virConnect) -> None:
        stream = connection.newStream()
        objects.add(stream)
        try:
            stream.finish()
        except libvirt.libvirtError as error:
            raise HypervisorError("the stream was never opened") from error

    calls = ConnectionPool("test", libvirtd.uri, 1)
    errors = [calls.submit(work).exception(), run_detached(libvirtd.uri, work).exception()]
    calls.end()
    calls.close_idle()
    assert [str(error) for error in errors] == ["the stream was never opened"] * 2
    assert not objects


@pytest.mark.usefixtures("link")
async def test_garbage_does_not_keep_a_closed_connection_open(libvirtd: LibvirtProcess) -> None:
    connection = open_connection(libvirtd.uri)
    gc.disable()
    try:
        cycle = [connection.newStream()]
        cycle.append(cycle)
        stream = weakref.ref(cycle[0])
        del cycle
        close_quietly(connection)
        assert stream() is None
    finally:
        gc.enable()
