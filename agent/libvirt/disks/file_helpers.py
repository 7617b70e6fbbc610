"""Implements the port ``FileHelpers`` with transient domains.

A helper ends with the connection that has started it. After a restart of libvirtd it is
destroyed by name. If the agent dies too, it powers itself off, or the next in its slot ends it.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.consoles import ConsoleEnd
from agent.hypervisor.restores import Export
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains.consoles import SocketEnd
from agent.libvirt.domains.internal import HELPER_PREFIX
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage.disk_domains import end_leftover, helper_xml
from agent.libvirt.xml.disk_source import DiskSource
from shared.backup_files.frames import PAYLOAD_BYTES_MAX, PORTS
from shared.errors import ArtefactMissing, HypervisorError, HypervisorUnavailable
from shared.parts.containers import CMDLINE, HELPER_INITRD, HELPER_MEMORY_MIB, KERNEL
from shared.parts.virtualization import KvmFinding

# A libvirtd that restarts is back within seconds.
RECONNECT_LIMIT_S = 15.0
# Devices on the root bus need no PCIe ports, which the guest would take time to probe.
_FIRST_PCI_SLOT = 2
# Clearing the buffer of each write slows downloads, and a helper's memory has only its backup.
_CMDLINE = f"{CMDLINE} panic=-1 oops=panic init_on_alloc=0"


class LibvirtFileHelpers:
    def __init__(
        self,
        link: LibvirtLink,
        settings: LibvirtSettings,
        kvm: Callable[[], Awaitable[KvmFinding]],
    ) -> None:
        self._link = link
        self._settings = settings
        self._kvm = kvm

    @contextlib.asynccontextmanager
    async def running(
        self, slot: int, disks: Sequence[Export]
    ) -> AsyncIterator[Sequence[ConsoleEnd]]:
        name = f"{HELPER_PREFIX}files-{slot}"
        # QEMU connects to this socket once for each port. Only its group may enter the directory.
        path = Path(disks[0].socket).with_name(f"files-{slot}.sock")
        xml = self._xml(name, (await self._kvm()).virtualization, disks, path)
        async with contextlib.AsyncExitStack() as stack:
            with _listening(path) as listener:
                await stack.enter_async_context(self._domain(name, xml))
                connections = [stack.enter_context(listener.accept()[0]) for _ in range(PORTS)]
            ports = []
            for connection in connections:
                streams = await asyncio.open_unix_connection(
                    sock=connection, limit=PAYLOAD_BYTES_MAX
                )
                stack.callback(streams[1].transport.abort)
                ports.append(SocketEnd(*streams, part_bytes=PAYLOAD_BYTES_MAX))
            yield ports

    @contextlib.asynccontextmanager
    async def _domain(self, name: str, xml: str) -> AsyncIterator[None]:
        loop, released = asyncio.get_running_loop(), threading.Event()
        started: asyncio.Future[None] = loop.create_future()

        def hold(connection: libvirt.virConnect) -> None:
            end_leftover(connection, name)
            domain = connection.createXML(xml, libvirt.VIR_DOMAIN_START_AUTODESTROY)
            loop.call_soon_threadsafe(started.set_result, None)
            released.wait()
            with contextlib.suppress(libvirt.libvirtError):
                domain.destroy()

        holding = asyncio.ensure_future(self._link.run_long(hold))
        try:
            await asyncio.wait((started, holding), return_when=asyncio.FIRST_COMPLETED)
            if holding.done():
                holding.result()
            yield
        finally:
            released.set()
            with contextlib.suppress(HypervisorError, TimeoutError):
                try:
                    await holding
                except HypervisorUnavailable:
                    async with asyncio.timeout(RECONNECT_LIMIT_S):
                        await self._link.wait_connected()
                    await self._link.act(lambda connection: end_leftover(connection, name))

    def _xml(self, name: str, domain_type: str, disks: Sequence[Export], ports: Path) -> str:
        devices = [
            etree.Element("controller", type="virtio-serial"),
            *(_disk(position, export) for position, export in enumerate(disks)),
        ]
        for pci_slot, device in enumerate(devices, _FIRST_PCI_SLOT):
            etree.SubElement(device, "address", type="pci", bus="0", slot=str(pci_slot))
        root = etree.fromstring(
            helper_xml(name, [*devices, *(_port(n, ports) for n in range(PORTS))])
        )
        root.set("type", domain_type)
        root.findall("memory")[0].text = str(HELPER_MEMORY_MIB)
        boot = root.findall("os")[0]
        for tag, artefact in (("kernel", KERNEL), ("initrd", HELPER_INITRD)):
            if not (path := self._settings.artefact(artefact)).is_file():
                raise ArtefactMissing(f"this node has no artefact {artefact!r}")
            etree.SubElement(boot, tag).text = str(path)
        etree.SubElement(boot, "cmdline").text = _CMDLINE
        features = etree.SubElement(root, "features")
        features.extend((etree.Element("acpi"), etree.Element("apic")))
        etree.SubElement(root, "on_reboot").text = "destroy"
        return str(etree.tostring(root, encoding="unicode"))


def _disk(position: int, export: Export) -> etree._Element:
    disk = DiskSource("", (export,)).apply(etree.Element("disk", device="disk"))
    etree.SubElement(disk, "driver", name="qemu", type="raw", rerror_policy="report")
    etree.SubElement(disk, "target", dev=f"vd{chr(ord('a') + position)}", bus="virtio")
    etree.SubElement(disk, "serial").text = str(position)
    etree.SubElement(disk, "readonly")
    return disk


def _port(number: int, path: Path) -> etree._Element:
    channel = etree.Element("channel", type="unix")
    source = etree.SubElement(channel, "source", mode="connect", path=str(path))
    etree.SubElement(source, "seclabel", model="dac", relabel="no")
    etree.SubElement(channel, "target", type="virtio", name=f"files.{number}")
    return channel


@contextlib.contextmanager
def _listening(path: Path) -> Iterator[socket.socket]:
    """QEMU has connected by the time that libvirt has started it, so nothing waits to accept."""
    try:
        path.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
            listener.bind(str(path))
            path.chmod(0o666)
            listener.listen(PORTS)
            listener.setblocking(False)
            yield listener
    except OSError as error:
        raise HypervisorError(f"a helper cannot connect to {path}: {error.strerror}") from error
    finally:
        path.unlink(missing_ok=True)
