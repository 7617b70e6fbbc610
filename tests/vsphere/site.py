"""A simulated vCenter or ESXi host: govmomi's simulator, its proxy, and an administrator."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from pyVmomi import SoapStubAdapter, vim

from tests.lab.layout import CACHE_DIR
from tests.vsphere.proxy import Proxy

USER, PASSWORD = "importer@vsphere.local", "s3cret & <more>"
MAC = "00:50:56:01:02:03"
_SOURCE = Path(__file__).with_name("simulator.go")
_device = vim.vm.device


def built_simulator() -> Path:
    """Return the program, which is built once from Debian's packages, in about a minute."""
    program = CACHE_DIR / "vsphere" / hashlib.sha256(_SOURCE.read_bytes()).hexdigest()[:16]
    program.parent.mkdir(parents=True, exist_ok=True)
    with (program.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not program.exists():
            settings = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode"}
            subprocess.run(
                ("go", "build", "-o", program, _SOURCE), env=os.environ | settings, check=True
            )
    return program


class Site:
    """Its methods act as an administrator, past the proxy."""

    def __init__(self, proxy: Proxy) -> None:
        self.proxy = proxy
        self.url = f"vsphere://{USER}@{proxy.server_address[0]}:{proxy.server_address[1]}"
        stub = SoapStubAdapter(
            "127.0.0.1", -proxy.inner_port, version="vim.version.version11", poolSize=0
        )
        self.content = vim.ServiceInstance("ServiceInstance", stub).RetrieveContent()
        self.content.sessionManager.Login(USER, PASSWORD)
        self.datacenter = self.content.rootFolder.childEntity[0]
        self._compute = self.datacenter.hostFolder.childEntity[0]
        self.host = self._compute.host[0]

    def add_vm(self, name, flat, *, folder="", runs=False, network=None, mac=MAC, **settings):
        """Create a VM with Tools and autostart, whose disk has the file ``flat``."""
        base = f"{name}-{len(self.proxy.disks)}/{name}"
        backing = _device.VirtualDisk.FlatVer2BackingInfo(
            fileName=f"[LocalDS_0] {base}.vmdk", diskMode="persistent"
        )
        size = flat.stat().st_size
        disk = _device.VirtualDisk(
            key=2000, controllerKey=1000, unitNumber=0, backing=backing, capacityInKB=size // 1024
        )
        nic = _device.VirtualVmxnet3(
            key=4000,
            addressType="manual",
            macAddress=mac,
            slotInfo=_device.VirtualDevice.PciBusSlotInfo(pciSlotNumber=192),
            backing=network
            or _device.VirtualEthernetCard.NetworkBackingInfo(deviceName="VM Network"),
        )
        controller = _device.ParaVirtualSCSIController(key=1000, busNumber=0, sharedBus="noSharing")
        changes = [
            _device.VirtualDeviceSpec(operation="add", device=one, fileOperation=operation)
            for one, operation in ((controller, None), (disk, "create"), (nic, None))
        ]
        spec = vim.vm.ConfigSpec(
            name=name,
            files=vim.vm.FileInfo(vmPathName=f"[LocalDS_0] {base}.vmx"),
            deviceChange=changes,
            **{"guestId": "debian10_64Guest", "numCPUs": 1, "memoryMB": 192, **settings},
        )
        parent = self.datacenter.vmFolder
        parent = parent.CreateFolder(folder) if folder else parent
        vm = done(parent.CreateVM_Task(spec, self._compute.resourcePool, self.host))
        self.proxy.disks[base] = (flat, vm)
        self.set(vm, "guest.toolsRunningStatus", "guestToolsRunning")
        self.set_autostart(vm, "powerOn")
        if runs:
            done(vm.PowerOn())
        return vm

    def set(self, vm, path, value):
        option = vim.option.OptionValue(key=f"SET.{path}", value=value)
        done(vm.Reconfigure(vim.vm.ConfigSpec(extraConfig=[option])))

    def set_autostart(self, vm, action):
        entry = vim.host.AutoStartManager.AutoPowerInfo(
            key=vm,
            startAction=action,
            stopAction="guestShutdown",
            waitForHeartbeat="no",
            **{"startOrder": 3, "startDelay": 7, "stopDelay": 9},
        )
        manager = self.host.configManager.autoStartManager
        manager.Reconfigure(vim.host.AutoStartManager.Config(powerInfo=[entry]))

    def autostart(self, vm):
        return next(one for one in self.host.config.autoStart.powerInfo if one.key == vm)


def done(task):
    while (info := task.info).state in ("queued", "running"):
        time.sleep(0.01)
    assert info.error is None, info.error
    return info.result


@contextlib.contextmanager
def running_site(kind: str, directory: Path, address: str = "127.0.0.1") -> Iterator[Site]:
    """Run it in the caller's network namespace, which must have no route out."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen((built_simulator(), kind), **pipes) as simulator:
        port = int(simulator.stdout.readline().rpartition(":")[2])
        with Proxy(address, port, directory) as proxy:
            threading.Thread(target=proxy.serve_forever, args=(0.05,)).start()
            try:
                yield Site(proxy)
            finally:
                proxy.shutdown()
