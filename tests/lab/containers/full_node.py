"""A full node: systemd as PID 1, sshd, libvirtd and disks of its own, as an operator's machine is.

It is a container of systemd-nspawn on an overlay of the shared root (`full_root.py`), on the lab's
bridge. It is reached over SSH alone. Everything it writes is below its directory, so that it comes
back from a power failure with what it had on its disks.
"""

from __future__ import annotations

import shutil
import subprocess
import uuid
from collections.abc import Iterable
from pathlib import Path

from msgspec import Struct

from tests.lab import network, remote_shell, runtime
from tests.lab.commands import run
from tests.lab.layout import (
    CGROUP_PREFIX,
    PREFIX_LENGTH,
    SHARED_POOL_DIR,
    STATE_DIR,
    tunnel_address,
)
from tests.lab.link import SupervisorLink, wait_until
from tests.lab.nodes import write_dmidecode
from tests.lab.processes import ProcessKey, find_by_mount, kill_all
from tests.lab.remote_shell import COMMAND_LIMIT_S, RemoteShell, ssh_options
from tests.lab.state import anchor_program
from tests.lab.supervisor import Program

KEY_FILE = STATE_DIR / "ssh" / "key"
SSH_OPTIONS = ssh_options(KEY_FILE)
# Says that the node's namespaces are there, and that it waits for its cable.
READY_FILE = "waits-for-its-cable"
# Where the agent makes libvirt's pool ``shared``: one directory, seen by every node.
SHARED_POOL = Path("/var/lib/libvirt/shared")
# A node boots in two seconds; five at once on two cores take a while longer.
BOOT_LIMIT_S = 120.0

# In user space, the tunnels' address has to sit on a bridge of Open vSwitch. It moves there from
# the card whenever ovs-vswitchd starts, as an operator's network configuration would have it.
TUNNEL_UNIT = Path("/etc/systemd/system/ovs-vswitchd.service.d/lab.conf")
_TUNNEL_SETTINGS = f"""\
[Service]
ExecStartPost=ovs-vsctl --may-exist add-br br-phy \\
    -- --may-exist add-port br-phy {network.TUNNEL_UPLINK} \\
    -- set bridge br-phy datapath_type=netdev other-config:hwaddr={{mac}}
ExecStartPost=ip address flush dev {network.TUNNEL_UPLINK}
ExecStartPost=ip address replace {{address}} dev br-phy
ExecStartPost=ip link set br-phy up
"""

# nspawn takes the cgroup that it is started in for its own, so each node is put into one. libvirt
# writes the settings of the node's own network when it makes a NAT network.
INIT = """\
set -e
for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
    [ -e $hierarchy/cgroup.procs ] || continue
    mkdir -p $hierarchy/{cgroup}
    echo $$ >$hierarchy/{cgroup}/cgroup.procs
done
mount -t overlay overlay -o lowerdir={root},upperdir={dir}/upper,workdir={dir}/scratch {dir}/mounted
touch {dir}/{ready}
until ip link show eth0 >/dev/null 2>&1; do sleep 0.05; done
ip link set lo up
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=read-only \\
    --machine={cgroup} --hostname={name} --uuid={machine_id} --capability=all --bind=/dev/net/tun \\
    --bind={shared}:{pool} \\
    --resolv-conf=off --timezone=off --link-journal=no --directory={dir}/mounted
"""


class FullNode(Struct, frozen=True, kw_only=True):
    """One node; ``directory`` holds all that it writes, as the machine sees it.

    One that ``has_tunnels`` has a cable for those of OVN, with an address of its own.
    """

    name: str
    address: str
    has_tunnels: bool = False

    @property
    def directory(self) -> Path:
        return STATE_DIR / "nodes" / self.name

    @property
    def shell(self) -> RemoteShell:
        return RemoteShell(address=self.address, user="root", key_file=KEY_FILE)

    def prepare(self, root: Path, others: Iterable[FullNode]) -> None:
        """Write what makes it this machine and no other; ``others`` are the names it knows."""
        upper = self.directory / "upper"
        keys = upper / "root" / ".ssh"
        for part in (upper / "etc", keys, self.directory / "scratch", self.directory / "mounted"):
            part.mkdir(parents=True)
        for private in (keys, keys.parent):
            private.chmod(0o700)
        shutil.copy(KEY_FILE.with_suffix(".pub"), keys / "authorized_keys")
        (upper / "etc" / "hostname").write_text(f"{self.name}\n")
        hosts = "".join(f"{node.address} {node.name}\n" for node in others)
        (upper / "etc" / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        (upper / "usr" / "sbin").mkdir(parents=True)
        write_dmidecode(upper / "usr" / "sbin" / "dmidecode")
        if self.has_tunnels:
            address = tunnel_address(self.address)
            unit = upper / TUNNEL_UNIT.relative_to("/")
            unit.parent.mkdir(parents=True)
            cidr = f"{address}/{PREFIX_LENGTH}"
            unit.write_text(_TUNNEL_SETTINGS.format(mac=network.mac_of(address), address=cidr))
        script = INIT.format(
            name=self.name,
            ready=READY_FILE,
            dir=self.directory,
            root=root,
            shared=SHARED_POOL_DIR,
            pool=SHARED_POOL,
            cgroup=f"{CGROUP_PREFIX}{self.name}",
            machine_id=uuid.uuid5(uuid.NAMESPACE_DNS, f"{self.name}.lab.novacron.invalid").hex,
        )
        (self.directory / "init.sh").write_text(script)

    def boot(self, link: SupervisorLink) -> None:
        """Switch the node on; see ``wait_running``."""
        ready = self.directory / READY_FILE
        ready.unlink(missing_ok=True)
        anchor = link.start(
            Program(
                name=anchor_program(self.name),
                arguments=(
                    *("unshare", "--mount", "--net", "--propagation=private", "/bin/sh"),
                    str(self.directory / "init.sh"),
                ),
                environment=runtime.environment(Path("/")),
                restart=False,
            )
        )
        link.wait_for(anchor_program(self.name), ready.exists, f"{self.name} to mount its files")
        if self.has_tunnels:
            self._plug_tunnels(anchor)
        network.plug_node(self.name, self.address, anchor)

    def _plug_tunnels(self, anchor: int) -> None:
        network.plug_tunnels(self.name, anchor)
        address, card = tunnel_address(self.address), network.TUNNEL_UPLINK
        inside = ("nsenter", "--target", anchor, "--net", "--", "ip")
        run(*inside, "link", "set", card, "address", network.mac_of(address))
        run(*inside, "address", "add", f"{address}/{PREFIX_LENGTH}", "dev", card)

    def wait_running(self, link: SupervisorLink) -> None:
        """Return once systemd has started everything and sshd lets root in. Raises LabError."""
        link.wait_for(
            anchor_program(self.name), self._is_running, f"{self.name} to boot", BOOT_LIMIT_S
        )

    def crash(self, link: SupervisorLink) -> None:
        """Fail as its power supply would: its processes and guests are gone, its disks stay."""
        network.unplug_node(self.name)
        link.stop(anchor_program(self.name), grace_s=0.0)
        kill_all(self.processes)
        wait_until(lambda: not self.processes(), f"{self.name} to be gone")

    def power_off(self, link: SupervisorLink) -> None:
        """Shut down as its operator would have it: everything on it ends in order."""
        self.attempt("systemctl poweroff")
        wait_until(lambda: not self.processes(), f"{self.name} to be off", limit_s=BOOT_LIMIT_S)
        network.unplug_node(self.name)
        link.stop(anchor_program(self.name), grace_s=0.0)

    def complete_reboot(self, link: SupervisorLink) -> bool:
        """Boot a node that has shut down, as nspawn ends at a reboot. Returns whether it had."""
        if link.lives(anchor_program(self.name)):
            return False
        self.crash(link)
        self.boot(link)
        return True

    def processes(self) -> list[ProcessKey]:
        """Return every living process in the node: guests, too."""
        return find_by_mount(f"{STATE_DIR.name}/nodes/{self.name}/upper")

    def run(self, command: str, limit_s: float = COMMAND_LIMIT_S) -> str:
        """Run a shell command as root and return what it printed; raises LabError."""
        return self.shell.run(command, limit_s)

    def copy(self, source: Path, target: Path) -> None:
        """Put a file on the node."""
        self.shell.copy(source, target)

    def attempt(
        self, command: str, limit_s: float = COMMAND_LIMIT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run a shell command as root that may fail."""
        return self.shell.attempt(command, limit_s)

    def _is_running(self) -> bool:
        # "degraded" is what systemd calls a machine that runs while a unit of it has failed.
        said = self.attempt("systemctl is-system-running").stdout.strip()
        return said in ("running", "degraded")


def make_key() -> None:
    """Make the key that all nodes of this lab let in."""
    KEY_FILE.parent.mkdir(mode=0o700)
    remote_shell.make_key(KEY_FILE)
