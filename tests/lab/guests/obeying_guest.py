"""Runs commands in a guest of the lab through its qemu-guest-agent, and compares its disk.

The guest is the tiny one with an agent in it. Its disk has no file system: tests write random data
behind the first MiB, in which the guest counts its boots.
"""

from __future__ import annotations

import base64
import hashlib
import json
import time
from pathlib import Path
from typing import Any

from shared.model import BootSpec, DiskSpec, VmSpec
from shared.text.units import MIB
from tests.contract.agent_guest import AGENT_CMDLINE
from tests.lab.commands import attempt, run
from tests.lab.guests.guest_image import QUICK_BOOT
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.observers.audit import virsh
from tests.lab.story import NewVm

CMDLINE = f"{QUICK_BOOT} loglevel=1 nova.pulse=0.5 {AGENT_CMDLINE}"
MEMORY_MIB = 192
DISK = "data"
# What tests write to and compare. Small, since an emulated guest reads some 20 MiB a second.
FIRST_MIB = 1
USED_MIB = 24
# An emulated guest boots in seconds, on a busy machine in many more.
AGENT_LIMIT_S = 120.0
COMMAND_LIMIT_S = 120.0
POLL_S = 0.1
# Each look starts virsh, which takes 30 ms of the CPU that the emulated guest needs.
SLOW_POLL_S = 0.5
# A merge pauses the guest for its pivot, and libvirt then refuses commands for the guest's agent.
NOT_RUNNING = "domain is not running"
PAUSE_LIMIT_S = 20.0


def obeying_vm(
    name: str,
    disk: DiskSpec = DiskSpec(name=DISK, size_gib=1),  # noqa: B008 (frozen)
) -> NewVm:
    """Return the body that creates a VM with a guest that obeys."""
    boot = BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline=CMDLINE)
    spec = VmSpec(vcpus=1, memory_mib=MEMORY_MIB, boot=boot, disks=(disk,))
    return NewVm(name=name, spec=spec)


class ObeyingGuest:
    """``node`` is where it runs, ``domain`` its VM's id."""

    def __init__(self, node: LightNode, domain: str) -> None:
        self.node = node
        self.domain = domain

    def wait_for_agent(self, limit_s: float = AGENT_LIMIT_S) -> None:
        """Return once the guest has booted and obeys. Raises LabError."""
        ping = json.dumps({"execute": "guest-ping"})
        words = ("virsh", "-c", self.node.libvirt_uri, "qemu-agent-command", "--timeout", "2")
        wait_until(
            lambda: attempt(*words, self.domain, ping).returncode == 0,
            f"the agent in {self.domain}",
            limit_s=limit_s,
            poll_s=SLOW_POLL_S,
        )

    def run(self, command: str, limit_s: float = COMMAND_LIMIT_S) -> str:
        """Run a shell command and return what it printed. Raises LabError."""
        pid = self.start(command)
        deadline, pause_s = time.monotonic() + limit_s, POLL_S
        while not (ended := self._ask("guest-exec-status", pid=pid))["exited"]:
            if time.monotonic() > deadline:
                raise LabError(f"`{command}` does not end in the guest")
            time.sleep(pause_s)
            pause_s = min(SLOW_POLL_S, 1.5 * pause_s)
        said = base64.b64decode(ended.get("out-data", "")).decode()
        if ended.get("exitcode") != 0:
            error = base64.b64decode(ended.get("err-data", "")).decode()
            raise LabError(f"`{command}` failed in the guest: {ended} {error}")
        return said

    def start(self, command: str) -> int:
        """Start a shell command in the guest, and return its pid there."""
        arguments = {"path": "/bin/sh", "arg": ["-c", command], "capture-output": True}
        return int(self._ask("guest-exec", **arguments)["pid"])

    def write(self, at_mib: int, size_mib: int = 1) -> None:
        """Write random data to the disk, ``at_mib`` behind the first part."""
        assert at_mib + size_mib <= USED_MIB, "only this is compared"
        self.run(
            f"dd if=/dev/urandom of=/dev/vda bs=1M count={size_mib} seek={FIRST_MIB + at_mib} "
            "conv=notrunc,fsync 2>/dev/null"
        )

    def checksum(self) -> str:
        """Return the checksum of what the disk has, as the guest reads it."""
        read = f"dd if=/dev/vda bs=1M skip={FIRST_MIB} count={USED_MIB} 2>/dev/null"
        return self.run(f"{read} | md5sum").split()[0]

    def _ask(self, command: str, **arguments: object) -> Any:
        asked = json.dumps({"execute": command, "arguments": arguments})
        deadline = time.monotonic() + PAUSE_LIMIT_S
        while True:
            try:
                said = virsh(self.node, "qemu-agent-command", "--timeout", "20", self.domain, asked)
                return json.loads(said)["return"]
            except LabError as error:
                if NOT_RUNNING not in str(error) or time.monotonic() > deadline:
                    raise
                if virsh(self.node, "domstate", self.domain).strip() not in ("paused", "running"):
                    raise
            time.sleep(POLL_S)


def checksum_of(disk: Path, scratch: Path) -> str:
    """Return the same checksum of a disk that no guest uses, from its files."""
    part = scratch / "part"
    copy = (f"bs={MIB}", f"skip={FIRST_MIB}", f"count={FIRST_MIB + USED_MIB}")
    run("qemu-img", "dd", "-f", "qcow2", "-O", "raw", *copy, f"if={disk}", f"of={part}")
    return hashlib.md5(part.read_bytes(), usedforsecurity=False).hexdigest()
