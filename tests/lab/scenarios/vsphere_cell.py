"""An import lab whose old host is behind a simulated ESXi, which starts and stops its guest."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from pyVmomi import vim

from tests.contract.agent_guest import download_agent_guest
from tests.lab.commands import attempt
from tests.lab.guests.boot_disk import download_syslinux
from tests.lab.link import wait_until
from tests.lab.observers.audit import virsh
from tests.lab.own_network import own_network
from tests.lab.scenarios.import_cell import WEB, ImportCell, import_cell
from tests.lab.scenarios.old_host import MAC, UUID
from tests.vsphere.site import PASSWORD, Site, built_simulator, running_site


class VsphereCell:
    """``vc`` is the source of that name."""

    def __init__(self, cell: ImportCell, site: Site, directory: Path) -> None:
        self.cell, self.site, self.novacron = cell, site, cell.novacron
        (directory / "password").write_text(PASSWORD)
        login = ("--password-file", str(directory / "password"))
        options = ("--host-key", site.proxy.fingerprint, "--network", "VM Network=office")
        self.novacron("import", "source", "create", "vc", site.url, *login, *options)

    def define(self, raw: Path) -> None:
        """Run a guest from a flat file in the datastore."""
        self.guest = self.cell.old.define(WEB, raw, form="raw")
        (self.flat,) = self.cell.old.disks_of(WEB)
        self.vm = self.site.add_vm(WEB, self.flat, runs=True, uuid=UUID, mac=MAC)
        self.site.proxy.guest = self

    def start(self) -> None:
        virsh(self.cell.old.node, "start", WEB)

    def shut_down(self) -> None:
        node = self.cell.old.node
        attempt("virsh", "-c", node.libvirt_uri, "shutdown", WEB)
        wait_until(lambda: "shut off" in virsh(node, "domstate", WEB), "the old guest to be off")
        with contextlib.suppress(vim.fault.InvalidPowerState):  # The vault repeats its request.
            self.vm.ShutdownGuest()


@contextlib.contextmanager
def vsphere_cell(directory: Path) -> Iterator[VsphereCell]:
    built_simulator()
    download_syslinux()
    download_agent_guest()
    with own_network(), import_cell() as cell, running_site("esxi", directory) as site:
        yield VsphereCell(cell, site, directory)
