"""Tests which answers of a file system or of Ceph count as a stall."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.libvirt.storage import pool_probes
from agent.libvirt.storage.ceph_client import CephClient, _Reply
from agent.libvirt.storage.ceph_pool import CephPool
from agent.pools import queries
from agent.pools.markers import Marker, Verdict
from shared.messages.pools import DesiredPool
from shared.parts.pools import CephSource

MARKER = Marker("cluster-1", "nfs", "id")
CEPH = CephSource(monitors=("a",), pool="vms", user="u")


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(pool_probes, "PERIOD_S", 0.001)
    monkeypatch.setattr(pool_probes, "CONFIRM_AFTER_S", 0.001)


def probes_of(**ceph):
    return pool_probes.PoolProbes(SimpleNamespace(ceph=ceph, directory_of=Path))


async def test_hung_mount_blocks_one_thread_and_recovers_without_a_user(monkeypatch):
    back, changed, asked, used = threading.Event(), asyncio.Event(), [], {"nfs"}
    monkeypatch.setattr(pool_probes, "UNRESPONSIVE_AFTER_S", 0.01)
    monkeypatch.setattr(os, "statvfs", lambda path: (asked.append(path), back.wait()))
    probes = probes_of()
    running = asyncio.create_task(probes.run(lambda: used, changed.set))
    try:
        await changed.wait()
        assert probes.stalled == {"nfs": "unresponsive"}
        assert len(asked) <= 1
        changed.clear()
        used.clear()
    finally:
        back.set()
    await changed.wait()
    assert not probes.stalled
    running.cancel()


@pytest.mark.parametrize(
    ("code", "cause"),
    [(errno.EIO, "unresponsive"), (errno.ESTALE, "unresponsive"), (errno.EACCES, None)],
)
async def test_only_errors_of_the_server_are_a_stall(monkeypatch, code, cause):
    def statvfs(path):
        raise OSError(code, "failed")

    monkeypatch.setattr(os, "statvfs", statvfs)
    probes = probes_of()
    await probes._check("nfs", lambda: None)
    assert probes.stalled.get("nfs") == cause


async def test_single_failure_is_no_stall():
    answers = ["", "unresponsive"]

    async def stall():
        return answers.pop()

    probes = probes_of(fast=SimpleNamespace(stall=stall))
    await probes._check("fast", pytest.fail)
    assert not probes.stalled


@pytest.mark.parametrize(
    ("fail", "cause"),
    [
        (CephClient._unresponsive, "unresponsive"),
        (lambda client: client._connect_error("connect", errno.ETIMEDOUT), "unresponsive"),
        (lambda client: client._error(_Reply(errno=errno.EDQUOT), ()), "full"),
        (lambda client: client._connect_error("connect", errno.EACCES), ""),
        (lambda client: client._connect_error("connect", errno.EINVAL), ""),
    ],
    ids=["hung OSD", "cut off", "quota", "replaced key", "DNS"],
)
async def test_faults_of_ceph_that_guests_share_are_a_stall(fail, cause):
    pool = CephPool(None, DesiredPool(id="pool-1", name="fast", ceph=CEPH, key="key"), (), None)

    async def call(*_):
        raise fail(pool.client)

    pool._call = call
    assert await pool.stall() == cause


async def test_ceph_pool_keeps_its_servers_while_they_cannot_be_read(monkeypatch):
    monkeypatch.setattr("agent.libvirt.storage.ceph_pool._SERVERS_VALID_S", 0.0)
    pool = CephPool(None, DesiredPool(id="pool-1", name="fast", ceph=CEPH, key="key"), (), None)
    pool.usage, pool.probe = AsyncMock(return_value=(2, 1)), AsyncMock()
    monitor, osd = "10.0.0.1", "10.0.0.2"
    answers = [[monitor], [monitor, osd], [monitor], pool.client._denied(), [monitor], []]
    pool._call = AsyncMock(side_effect=answers)

    found = [(await pool.facts()).servers for _ in range(3)]

    assert found == [(monitor, osd), (monitor, osd), (monitor,)]


async def test_probe_shares_the_answer_to_a_request_in_progress(monkeypatch):
    back = threading.Event()
    monkeypatch.setattr(os, "statvfs", lambda path: back.wait())
    probes = probes_of()
    both = asyncio.gather(probes.probe("nfs"), probes.probe("nfs", shared_wait_s=60))
    await asyncio.sleep(0)
    back.set()
    assert await both == ["", ""]


@pytest.mark.parametrize(
    ("stall", "verdict", "access"),
    [
        ("", Verdict(marker=MARKER), "works"),
        ("", Verdict(), "unmarked"),
        ("", Verdict("another pool's", MARKER), "faulty"),
        ("full", Verdict(marker=MARKER), "full"),
        ("unresponsive", Verdict(marker=MARKER), "unresponsive"),
        (None, Verdict(marker=MARKER), "unresponsive"),
    ],
)
async def test_marker_counts_only_if_the_storage_answers(monkeypatch, stall, verdict, access):
    async def probe(name):
        return await asyncio.Future() if stall is None else stall

    async def verify(name):
        return verdict

    monkeypatch.setattr(queries, "PROBE_LIMIT_S", 0.01)
    pools, markers = SimpleNamespace(stall=probe), SimpleNamespace(verify=verify)
    assert await queries._access(pools, markers, "nfs") == access
