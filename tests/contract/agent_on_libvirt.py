"""An agent that looks after one VM on a real libvirt. Tests stand in for its leader."""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from agent.libvirt.driver import LibvirtDriver
from agent.relay.port import VaultExports
from shared.derived.vm_properties import volume_name
from shared.messages.protocol import VmReport
from shared.model import BootSpec, DiskSpec, VmSpec
from shared.runtime.clock import SystemClock
from shared.runtime.ids import domain_uuid
from tests.contract.hypervisor_worlds import libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess
from tests.lab.guests.guest_image import QUICK_BOOT
from tests.worlds.agent.agent_world import Node
from tests.worlds.core.world import desired

VM = "vm-abcdef00000000000000000001"
ROOT = volume_name(VM, "root")
SPEC = VmSpec(
    vcpus=1,
    memory_mib=192,
    boot=BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline=QUICK_BOOT),
    disks=(DiskSpec(name="root", size_gib=1),),
)
# An emulated guest on a busy machine; no test waits that long unless it fails.
WAIT_LIMIT_S = 90


class LibvirtNode(Node):
    def __init__(self, process: LibvirtProcess, exports: VaultExports | None = None) -> None:
        super().__init__()
        self.process = process
        self.exports = exports or self.exports
        self.revision = 10

    def make_driver(self) -> LibvirtDriver:  # type: ignore[override]
        return LibvirtDriver(libvirt_settings(self.process), SystemClock(), random.Random(1))

    def want(self, **changes: Any) -> None:
        """Send the agent the VM's new desired state."""
        self.revision += 1
        names = {"vm_id": VM, "domain_name": VM, "domain_uuid": domain_uuid(VM)}
        self.agent.take(desired(**{**names, "revision": self.revision, "spec": SPEC, **changes}))

    async def until(self, holds: Callable[[VmReport], object]) -> VmReport:
        """Return the first report from now on for which something holds."""
        self.reports.clear()
        async with asyncio.timeout(WAIT_LIMIT_S):
            while True:
                for report in self.reports:
                    if holds(report):
                        return report
                await asyncio.sleep(0.05)

    def run_as_told(self, text: str) -> None:
        """Run the command that a message ends with, as its reader would."""
        command = text.rpartition("run on the VM's node: ")[2]
        uri = {"LIBVIRT_DEFAULT_URI": self.process.uri}
        done = subprocess.run(
            command, shell=True, env=os.environ | uri, capture_output=True, text=True, check=False
        )
        if done.returncode:
            pytest.fail(f"{command}: {done.stdout}{done.stderr}")


@asynccontextmanager
async def agent_on(
    process: LibvirtProcess, exports: VaultExports | None = None
) -> AsyncIterator[LibvirtNode]:
    """Run an agent for the length of the block; nothing of the VM is left afterwards."""
    node = LibvirtNode(process, exports)
    await node.start_agent()
    await node.driver.wait_connected()
    try:
        yield node
    finally:
        for info in await node.driver.domains():
            await node.driver.stop(info.name, info.generation)
            await node.driver.undefine(info.name, info.generation)
        for volume in await node.driver.volumes("default"):
            await node.driver.delete_volume("default", volume)
        await node.stop_agent()
