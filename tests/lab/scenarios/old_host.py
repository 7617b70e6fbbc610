"""A libvirt host outside the cell, behind a real sshd, from which a lab imports VMs."""

from __future__ import annotations

import re
from pathlib import Path

from tests.lab import layout, runtime
from tests.lab.capabilities import restore_capabilities
from tests.lab.cluster import Lab
from tests.lab.commands import attempt, run
from tests.lab.guests.obeying_guest import MEMORY_MIB, ObeyingGuest
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS, LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import CONSOLE_POOL, virsh
from tests.lab.remote_shell import make_key
from tests.lab.state import anchor_program
from tests.lab.supervisor import Program

NAME = "old"
BRIDGE = layout.GUEST_BRIDGE
UUID = "0c5e7a52-9d3b-4c41-8f6e-2a1b3c4d5e6f"
MAC = "52:54:00:12:34:56"
SSHD = "old-sshd"
_SSH_DIR = Path("/var/lib/sshd")
_FIRMWARE = "<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader>"
_VARIABLES = "<nvram template='/usr/share/OVMF/OVMF_VARS_4M.fd'/>"

# As virt-install made them for years: i440fx, on which Linux calls the NIC ens3.
_DOMAIN = """\
<domain type='qemu'>
  <name>{name}</name><uuid>{uuid}</uuid><memory unit='MiB'>{memory_mib}</memory><vcpu>1</vcpu>
  <os><type arch='x86_64' machine='pc'>hvm</type>{firmware}<boot dev='hd'/></os>
  <features><acpi/><apic/></features><cpu mode='maximum'/>
  <devices>
    {disks}
    <interface type='bridge'>
      <source bridge='{bridge}'/><mac address='{mac}'/><model type='virtio'/>
      <address type='pci' bus='0' slot='3'/>
    </interface>
    <serial type='file'><source path='{log}' append='on'/></serial>
    <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
    <controller type='usb' model='none'/>
  </devices>
</domain>
"""
_DISK = """\
<disk type='file'><driver type='{form}'/><source file='{path}'/><target dev='vd{letter}'/></disk>"""


class OldHost:
    """Boots with the lab's other nodes, and ends with them."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.node = LightNode(name=NAME, address=layout.node_address(layout.NODES_MAX - 1))
        self.node.prepare()
        # It has no certificates for migrations. Nor can its libvirt tell by the machine's uptime
        # that the owners of files which it remembers are from before a power failure.
        conf = self.node.directory / "etc-libvirt" / "qemu.conf"
        conf.write_text(re.sub(r".*_tls_.*\n", "", conf.read_text()) + "remember_owner = 0\n")
        restore_capabilities(self.node.directory / "var-cache-libvirt", "lab")
        self.node.inside(_SSH_DIR).mkdir()
        make_key(self.node.inside(_SSH_DIR) / "key")
        self.boot()

    def boot(self) -> None:
        link = self.lab.link
        self.node.boot(link)
        (self.node.directory / "run" / "sshd").mkdir(mode=0o755)
        options = (f"HostKey={_SSH_DIR}/key", f"AuthorizedKeysFile={_SSH_DIR}/authorized_keys")
        sshd = ("/usr/sbin/sshd", "-D", "-e", "-f", "/dev/null", "-oStrictModes=no", "-oUsePAM=no")
        inside = ("nsenter", f"--target={self.anchor}", "--mount", "--uts", "--net", "--wd=/", "--")
        link.start(
            Program(
                name=SSHD,
                arguments=(*inside, *sshd, *(f"-o{each}" for each in options)),
                environment=runtime.environment(Path("/")),
                restart=False,
            )
        )
        self.node.wait_for_libvirtd(link)
        wait_until(
            lambda: attempt("ssh-keyscan", "-t", "ed25519", self.node.address).stdout != "",
            "the old host's sshd",
        )

    def lose_power(self) -> None:
        self.node.crash(self.lab.link)
        self.lab.link.stop(SSHD)

    @property
    def anchor(self) -> int:
        return self.lab.link.pid_of(anchor_program(NAME))

    def become_source(self, novacron: Novacron, name: str, kind: str, path: str = "") -> None:
        """Make a source as people do: confirm the key, and let the vault in."""
        fingerprint = run("ssh-keygen", "-lf", str(self.node.inside(_SSH_DIR) / "key")).split()[1]
        url = f"{kind}://root@{self.node.address}{path}"
        said = novacron("import", "source", "create", name, url, "--host-key", fingerprint)
        (line,) = re.findall(r"restrict\S* ssh-.*", said)
        (self.node.inside(_SSH_DIR) / "authorized_keys").write_text(f"{line}\n")

    def define(
        self,
        name: str,
        *raws: Path,
        memory_mib: int = MEMORY_MIB,
        uefi: bool = False,
        form: str = "qcow2",
    ) -> ObeyingGuest:
        """Start a VM with these contents of its disks, which also starts with its host."""
        paths = [f"{POOLS['default']}/{name}-{number}.{form}" for number in range(len(raws))]
        for raw, path in zip(raws, paths, strict=True):
            run("qemu-img", "convert", "-f", "raw", "-O", form, raw, self.node.inside(path))
        disks = (
            _DISK.format(path=path, form=form, letter="abcd"[n]) for n, path in enumerate(paths)
        )
        xml = self.node.directory / f"{name}.xml"
        xml.write_text(
            _DOMAIN.format(
                name=name,
                uuid=UUID,
                memory_mib=memory_mib,
                firmware=(_FIRMWARE + _VARIABLES) * uefi,
                disks="".join(disks),
                bridge=BRIDGE,
                mac=MAC,
                log=f"{POOLS[CONSOLE_POOL]}/{name}.log",
            )
        )
        for words in (("define", str(xml)), ("autostart", name), ("start", name)):
            virsh(self.node, *words)
        return ObeyingGuest(self.node, name)

    def disks_of(self, name: str) -> list[Path]:
        return sorted(self.node.inside(POOLS["default"]).glob(f"{name}-*"))

    def runs(self, name: str) -> bool:
        return virsh(self.node, "domstate", name).strip() == "running"

    def is_locked(self, name: str) -> bool:
        """Return whether a VM has lost its autostart, or has the note in its title."""
        has_autostart = name in virsh(self.node, "list", "--all", "--autostart", "--name").split()
        return not has_autostart or "NovaCron" in virsh(self.node, "dumpxml", name, "--inactive")
