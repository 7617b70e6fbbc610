"""Runs a machine under QEMU's emulator, and commands on it over SSH.

Besides its disk and NIC it has an IOMMU, huge pages, USB, a watchdog, and a disk controller to
pass through. A node also has a NIC on the guests' LAN, for its uplink.
"""

from __future__ import annotations

import json
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TypeVar

from msgspec import Struct

from tests.lab import network, runtime
from tests.lab.commands import run
from tests.lab.containers.full_node import KEY_FILE
from tests.lab.layout import BRIDGE, GUEST_LAN, LOG_DIR, STATE_DIR, VETH_PREFIX, LabError
from tests.lab.link import SupervisorLink
from tests.lab.remote_shell import ssh_options
from tests.lab.supervisor import Program

T = TypeVar("T")

# The emulator is about ten times slower than the CPU under it.
TIMEOUT_FACTOR = 10
# For every wait and command. The slowest, a boot, takes three minutes on an idle core.
LIMIT_S = 1_200.0
# Polling takes CPU time from what is awaited.
POLL_S = 3.0
# Each lab has a network namespace, so all slots use these addresses, and share the cached disks.
SUBNET = "10.87.0"
GATEWAY = f"{SUBNET}.1"
UPLINK_SUBNET = "10.87.1"
# A read-only virtio disk that contains the machine's kernel.
SPARE_DEVICE = "0000:01:00.0"
# The vendor and product of QEMU's USB stick.
USB_STICK = "46f4:0001"
HUGE_PAGES = 128

_KERNEL_OPTIONS = (
    "root=LABEL=root rw console=ttyS0 quiet mitigations=off intel_iommu=on kvm.halt_poll_ns=0 "
    # On a busy host, the kernel would find its timer too slow, and panic.
    "no_timer_check "
    # q35's own watchdog never resets, and must not become /dev/watchdog0.
    "modprobe.blacklist=iTCO_wdt "
    # The kernel would drop AppArmor's messages beyond ten in five seconds.
    f"hugepages={HUGE_PAGES} sysctl.kernel.printk_ratelimit=0"
)


class Machine(Struct, frozen=True):
    name: str
    address: str

    @property
    def disk(self) -> Path:
        return STATE_DIR / f"{self.name}.qcow2"

    @property
    def uplink_address(self) -> str:
        return f"{UPLINK_SUBNET}.{self.address.rpartition('.')[2]}"

    def create_disk(self, base: Path) -> None:
        """Give the machine a disk that starts with the content of a raw image."""
        run("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", str(base), str(self.disk))

    def power_on(self, link: SupervisorLink, debian: Path, *options: str) -> None:
        """Start QEMU with the kernel in the directory ``debian``; see ``wait_for_boot``."""
        kernel = debian / "vmlinuz"
        arguments = (
            *("qemu-system-x86_64", "-machine", "q35,kernel-irqchip=split", "-m", "3G"),
            *("-accel", "tcg,tb-size=512", "-cpu", "EPYC,+svm,+npt"),
            *("-nodefaults", "-display", "none"),
            *("-device", "intel-iommu,intremap=on,caching-mode=on", "-device", "virtio-rng-pci"),
            *("-kernel", kernel, "-initrd", debian / "initrd.img", "-append", _KERNEL_OPTIONS),
            *("-drive", f"file={self.disk},if=virtio,cache=unsafe,discard=unmap"),
            *self.plug("own", BRIDGE, self.address),
            *(self.plug("lan", GUEST_LAN, self.uplink_address) if self in NODES else ()),
            *("-device", "pcie-root-port,id=slot1,chassis=1"),
            *("-drive", f"file={kernel},if=none,id=spare,format=raw,readonly=on"),
            *("-device", "virtio-blk-pci,bus=slot1,drive=spare,iommu_platform=on"),
            *("-device", "qemu-xhci,id=usb", "-device", "i6300esb"),
            *("-serial", f"file:{LOG_DIR / self.name}.console"),
            *("-qmp", f"unix:{STATE_DIR / self.name}.qmp,server=on,wait=off", *options),
        )
        link.start(
            Program(
                name=self.name,
                arguments=tuple(map(str, arguments)),
                environment=runtime.environment(STATE_DIR),
                restart=False,
            )
        )

    def plug(self, cable: str, bridge: str, address: str) -> tuple[str, ...]:
        """Create a tap on a bridge, and return QEMU's options for its NIC."""
        tap = f"{VETH_PREFIX}{self.name}{'' if cable == 'own' else f'-{cable}'}"
        run("ip", "tuntap", "add", tap, "mode", "tap")
        run("ip", "link", "set", tap, "master", bridge, "up")
        return (
            *("-netdev", f"tap,id={cable},ifname={tap},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev={cable},mac={network.mac_of(address)},romfile="),
        )

    def reset(self) -> None:
        """Press the reset button; see ``wait_for_boot``."""
        self.disconnect()
        self._tell_monitor(("system_reset", {}))

    def set_uplink_cable(self, *, up: bool) -> None:
        self._tell_monitor(("set_link", {"name": "lan", "up": up}))

    def set_cable(self, *, up: bool) -> None:
        self._tell_monitor(("set_link", {"name": "own", "up": up}))

    def plug_usb_stick(self, port: int) -> None:
        """Plug a stick full of zeros into one of the ports 1 to 4."""
        name = f"stick{port}-{time.monotonic_ns()}"
        stick = {"driver": "usb-storage", "id": f"stick{port}", "port": str(port), "drive": name}
        self._tell_monitor(
            ("blockdev-add", {"driver": "null-co", "node-name": name, "read-zeroes": True}),
            ("device_add", stick),
        )

    def unplug_usb_stick(self, port: int) -> None:
        self._tell_monitor(("device_del", {"id": f"stick{port}"}))

    def wait_for_boot(self, link: SupervisorLink) -> None:
        """Return once systemd has started all units. Raises LabError."""

        def has_booted() -> bool:
            if not link.lives(self.name):
                raise LabError(f"QEMU has ended: {(LOG_DIR / f'{self.name}.log').read_text()}")
            state = self.attempt("systemctl is-system-running --wait").stdout.strip()
            return state in ("running", "degraded")

        wait_for(has_booted, f"{self.name} to boot")

    def save_snapshot(self, name: str) -> None:
        """Pause the machine for good, and store its memory in its disk. Raises LabError."""
        self.disconnect()
        save = {"command-line": f"savevm {name}"}
        self._tell_monitor(("stop", {}), ("human-monitor-command", save))

    def _tell_monitor(self, *commands: tuple[str, Mapping[str, object]]) -> None:
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.settimeout(LIMIT_S)
            monitor.connect(f"{STATE_DIR / self.name}.qmp")
            with monitor.makefile("rw") as lines:
                for command, arguments in (("qmp_capabilities", {}), *commands):
                    request = json.dumps({"execute": command, "arguments": arguments})
                    print(request, file=lines, flush=True)
                    messages = map(json.loads, lines)
                    answer = next(each for each in messages if {"return", "error"} & set(each))
                    if "error" in answer or answer["return"]:
                        raise LabError(f"{self.name}: {request} failed: {answer}")

    def run(self, command: str, stdin: str = "") -> str:
        """Run a shell command as root and return its output. Raises LabError."""
        outcome = self.attempt(command, stdin)
        if outcome.returncode != 0:
            output = (outcome.stderr or outcome.stdout).strip()
            raise LabError(f"{self.name}: `{command}` failed: {output}")
        return outcome.stdout

    def attempt(self, command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell command that may fail. All commands share one connection."""
        return subprocess.run(
            (*self.ssh, command),
            check=False,
            capture_output=True,
            text=True,
            errors="replace",
            input=stdin,
            timeout=LIMIT_S,
            # So that the connection's process ends with the lab.
            env=runtime.environment(STATE_DIR),
        )

    def disconnect(self) -> None:
        """Close the shared connection, which would hang after a reboot or a snapshot."""
        subprocess.run((*self.ssh, "-O", "exit"), check=False, capture_output=True)

    @property
    def ssh(self) -> tuple[str, ...]:
        return (
            *("ssh", "-o", "ConnectTimeout=120", "-o", "ServerAliveInterval=60"),
            *("-o", "ControlMaster=auto", "-o", "ControlPersist=1h"),
            *("-o", f"ControlPath={STATE_DIR / self.name}.ssh"),
            *ssh_options(KEY_FILE),
            f"root@{self.address}",
        )


# A container: etcd, replica and vault gain nothing from a kernel of their own.
CONTROL = Machine("cp", f"{SUBNET}.10")
M1 = Machine("m1", f"{SUBNET}.11")
M2 = Machine("m2", f"{SUBNET}.12")
NODES = (M1, M2)
# Installed by the README's steps, and in no cluster with the others.
SINGLE = Machine("single", f"{SUBNET}.13")


def wait_for(probe: Callable[[], T | None], what: str) -> T:
    """Return the first true result of ``probe``. Raises LabError."""
    deadline = time.monotonic() + LIMIT_S
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise LabError(f"waited {LIMIT_S:.0f} s for {what}")
        time.sleep(POLL_S)
    return result
