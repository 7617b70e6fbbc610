"""The two worlds that the hypervisor's contract is tested in, with the same levers on both.

A world is a node seen from outside: the tests reach around the driver only through it.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Protocol

import pytest
from msgspec.structs import replace

from agent.hypervisor.port import Hypervisor
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.settings import LibvirtSettings
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from shared.messages.pools import DesiredPool
from shared.parts.virtualization import KvmCause, KvmFinding
from shared.runtime.clock import SystemClock
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess
from tests.lab.ceph import shared_ceph
from tests.lab.guests.guest_image import ensure_guest_artefacts

FOREIGN_UUID = "0f0f0f0f-1111-4222-8333-444444444444"
_CONNECT_LIMIT_S = 30
# The parameters of fixtures whose tests also hold for a Ceph pool.
STORAGE_WORLDS = [
    "simulated",
    pytest.param("libvirt", marks=pytest.mark.libvirt),
    pytest.param("rbd", marks=[pytest.mark.libvirt, pytest.mark.long]),
]

FOREIGN_XML = """
<domain type='qemu'>
  <name>{name}</name><uuid>{uuid}</uuid><memory unit='MiB'>64</memory><vcpu>1</vcpu>
  <os><type arch='x86_64' machine='pc-q35-7.2'>hvm</type></os>
</domain>
"""


class World(Protocol):
    """A node that tests can change without its driver."""

    driver: Hypervisor

    def crash_guest(self, name: str) -> None:
        """End a running guest as a failure of its QEMU would."""
        ...

    def add_foreign(self, name: str) -> None: ...

    def remove_foreign(self, name: str) -> None: ...

    def undefine(self, name: str) -> None:
        """Undefine a domain as another tool does, while it runs or not."""
        ...

    def networks(self) -> set[str]:
        """Return the names of the networks behind the node."""
        ...

    def libvirtd_dies(self) -> None: ...

    def libvirtd_returns(self) -> None: ...

    def new_driver(self) -> contextlib.AbstractAsyncContextManager[Hypervisor]:
        """Run a second driver on the same node, as a new agent would after a crash."""
        ...


class SimulatedWorld:
    def __init__(self, state: SimulatedNodeState | None = None) -> None:
        self.state = state or SimulatedNodeState(
            simulated_facts(
                pools=("default", "shared"),
                shared_pools=("shared",),
                artefacts=("tiny-initrd", "tiny-kernel"),
            )
        )
        self.driver: Hypervisor = SimulatedDriver(self.state, SystemClock())

    def crash_guest(self, name: str) -> None:
        self.state.guest_crashes(name)

    def add_foreign(self, name: str) -> None:
        self.state.add_foreign(name, FOREIGN_UUID)

    def remove_foreign(self, name: str) -> None:
        del self.state.domains[name]

    def undefine(self, name: str) -> None:
        self.state.undefine(name)

    def networks(self) -> set[str]:
        return set(self.state.nat_networks)

    def libvirtd_dies(self) -> None:
        self.state.libvirtd_dies()

    def libvirtd_returns(self) -> None:
        self.state.libvirtd_returns()

    @contextlib.asynccontextmanager
    async def new_driver(self) -> AsyncIterator[Hypervisor]:
        yield SimulatedDriver(self.state, SystemClock())


class LibvirtWorld:
    def __init__(self, process: LibvirtProcess, driver: LibvirtDriver) -> None:
        self.process = process
        self.driver: Hypervisor = driver

    def crash_guest(self, name: str) -> None:
        self.process.signal_qemu(name, signal.SIGKILL)

    def add_foreign(self, name: str) -> None:
        path = self.process.root / f"{name}.xml"
        path.write_text(FOREIGN_XML.format(name=name, uuid=FOREIGN_UUID))
        self.process.virsh("define", str(path))
        self.process.virsh("start", name)

    def remove_foreign(self, name: str) -> None:
        self.process.virsh("destroy", name)
        self.process.virsh("undefine", name)

    def undefine(self, name: str) -> None:
        self.process.virsh("undefine", name)

    def networks(self) -> set[str]:
        names = self.process.virsh("net-list", "--all", "--name").split()
        return {name.removeprefix("novacron-") for name in names if name.startswith("novacron-")}

    def libvirtd_dies(self) -> None:
        self.process.kill()

    def libvirtd_returns(self) -> None:
        self.process.start()

    def new_driver(self) -> contextlib.AbstractAsyncContextManager[Hypervisor]:
        if self.driver.pools.is_ceph("default"):
            return _driver_with_ceph(self.process, "default")
        return libvirt_driver(libvirt_settings(self.process))


def libvirt_settings(
    process: LibvirtProcess,
    *,
    probe_kvm: bool = False,
    shared_dir: Path | None = None,
) -> LibvirtSettings:
    pool_dirs = {"default": process.pool_dir}
    if shared_dir is not None:
        pool_dirs["shared"] = shared_dir
    return LibvirtSettings(
        uri=process.uri,
        artefact_dir=ensure_guest_artefacts(),
        pools=("default", "shared"),
        shared_pools=("shared",),
        pool_dirs=pool_dirs,
        console_dir=process.console_dir,
        image_dir=process.image_dir,
        networks={"lan": BRIDGE, "gone": "br-none"},
        network_dir=process.network_dir,
        route_file=process.route_file,
        sockets_file=process.route_file.with_name("unix"),
        qemu_dir=process.root / "var/lib/libvirt/qemu",
        qemu_tls_dir=process.root / "etc/libvirt/pki",
        kvm=None if probe_kvm else KvmFinding(cause=KvmCause.SET),
    )


@contextlib.asynccontextmanager
async def libvirt_driver(settings: LibvirtSettings) -> AsyncIterator[LibvirtDriver]:
    """Run a driver, connected, for the length of the block."""
    driver = LibvirtDriver(settings, SystemClock(), random.Random(1))
    running = asyncio.create_task(driver.run())
    try:
        async with asyncio.timeout(_CONNECT_LIMIT_S):
            await driver.wait_connected()
        yield driver
    finally:
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


@contextlib.asynccontextmanager
async def _driver_with_ceph(process: LibvirtProcess, pool: str) -> AsyncIterator[LibvirtDriver]:
    ceph, settings = shared_ceph(), libvirt_settings(process)
    settings = replace(
        settings,
        pools=tuple({*settings.pools} - {pool}),
        shared_pools=(),
        ceph_python=(*ceph.inside, *settings.ceph_python),
    )
    async with libvirt_driver(settings) as driver:
        desired = DesiredPool(id="pool-1", name=pool, ceph=ceph.source, shared=True, key=ceph.key)
        await driver.pools.configure([desired])
        try:
            yield driver
        finally:
            await driver.pools.close()


@contextlib.asynccontextmanager
async def ceph_driver(
    process: LibvirtProcess, pool: str = "default"
) -> AsyncIterator[LibvirtDriver]:
    """Run a driver that has one of the pools ``default`` and ``shared`` in Ceph."""
    ceph, other = shared_ceph(), "shared" if pool == "default" else "default"
    ceph.connect(process.pid)
    async with _driver_with_ceph(process, pool) as driver:
        try:
            yield driver
        finally:
            await driver.pools.close()  # it may still be deleting images
            ceph.empty()
            for name in await driver.volumes(other):
                await driver.delete_volume(other, name)


def storage_driver(
    world: str, process: LibvirtProcess
) -> contextlib.AbstractAsyncContextManager[LibvirtDriver]:
    """Return the driver for one of the real STORAGE_WORLDS."""
    return ceph_driver(process) if world == "rbd" else libvirt_driver(libvirt_settings(process))
