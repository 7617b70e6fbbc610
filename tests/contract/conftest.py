"""The etcd clusters that contract tests share, and the libvirts that they run against.

Each test with a libvirt runs against this machine's own, and against Debian 13's: those marked
``both_debians`` in the full suite, the others in the long one.
"""

from __future__ import annotations

import functools
import platform
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.contract import debian_root as debian
from tests.contract.store.etcd_process import EtcdCluster, newer_etcd
from tests.contract.store.store_worlds import (
    World,
    etcd_world,
    long_one,
    model_world,
    newer_one,
    newer_three,
    real_three,
)
from tests.lab.ceph import Ceph, shared_ceph

# Modules whose tests start a libvirtd have one of these, or the fixture of another module.
_STARTERS = frozenset({"libvirtd", "libvirt_process", "libvirt_pair", "pair"})


# Otherwise its place among the hooks, and so the tests' IDs, depend on the paths that pytest got.
@pytest.hookimpl(trylast=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if _STARTERS.isdisjoint(vars(metafunc.module)):
        return
    metafunc.fixturenames.append("debian_root")
    roots = [pytest.param("", id=pytest.HIDDEN_PARAM)]
    if platform.freedesktop_os_release().get("VERSION_CODENAME") != debian.SUITE:
        always = any(mark.name == "both_debians" for mark in metafunc.definition.iter_markers())
        marks = () if always else (pytest.mark.long,)
        roots.append(pytest.param(debian.SUITE, id=debian.SUITE, marks=marks))
    metafunc.parametrize("debian_root", roots, indirect=True, scope="module")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out what would run with another libvirt, and uses none."""
    items[:] = [item for item in items if not _is_simulated_twice(item)]


def _is_simulated_twice(item: pytest.Item) -> bool:
    params = getattr(getattr(item, "callspec", None), "params", {})
    return bool(params.get("debian_root")) and item.get_closest_marker("libvirt") is None


@pytest.fixture(scope="module")
def debian_root(request: pytest.FixtureRequest) -> Path | None:
    """Return the root whose libvirt and QEMU are used; None for this machine's own."""
    return _other_debian() if request.param else None


@pytest.fixture(scope="module")
def other_debian() -> Path:
    """Return the root with Debian 13's libvirt and QEMU."""
    return _other_debian()


@functools.cache  # a mirror that is out of reach is not waited for by every module
def _find_other_debian() -> Path | debian.MirrorOutOfReach:
    try:
        return debian.ensure_debian_root()
    except debian.MirrorOutOfReach as error:
        return error


def _other_debian() -> Path:
    found = _find_other_debian()
    if isinstance(found, debian.MirrorOutOfReach):
        pytest.skip(str(found))
    return found


@pytest.fixture(scope="session")
def ceph() -> Ceph:
    """Return a Ceph cluster.

    QEMU reaches it after ``ceph.connect(libvirtd.pid)``, any other program behind ``ceph.inside``.
    """
    return shared_ceph()


@pytest.fixture(scope="session")
def etcd_one() -> Iterator[EtcdCluster]:
    with EtcdCluster(members=1) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def etcd_three() -> Iterator[EtcdCluster]:
    with EtcdCluster(members=3) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def newer_etcd_one() -> Iterator[EtcdCluster]:
    with EtcdCluster(members=1, programs=newer_etcd()) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def newer_etcd_three() -> Iterator[EtcdCluster]:
    with EtcdCluster(members=3, programs=newer_etcd()) as cluster:
        yield cluster


@pytest.fixture(params=["model", long_one, real_three, newer_one, newer_three])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    async for made in _world(request):
        yield made


@pytest.fixture(params=["model", real_three, newer_three])
async def three(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    async for made in _world(request):
        yield made


async def _world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    if request.param == "model":
        async with model_world() as (model, _):
            yield model
        return
    cluster: EtcdCluster = request.getfixturevalue(request.param)
    async with etcd_world(cluster) as real:
        yield real
