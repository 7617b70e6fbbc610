"""Gives full nodes a package to upgrade, and runs the manual's update examples against them."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.lab.containers.bootstrap import INDEX_SCRIPT
from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import SSH_OPTIONS, FullNode
from tests.lab.layout import LOG_DIR, REPOSITORY
from tests.lab.link import wait_until

PACKAGE = "lab-update"
CONFFILE = f"/etc/{PACKAGE}.conf"
# While this file exists, the package fails to install.
OBSTACLE = f"/etc/{PACKAGE}.fails"
EXAMPLE_LIMIT_S = 900.0

# As Debian's own packages do, it restarts services, and would ask a question if it could.
_POSTINST = f"""\
#!/bin/sh -e
[ "$2" ] || exit 0
[ ! -e {OBSTACLE} ]
[ "$DEBIAN_FRONTEND" = noninteractive ]
systemctl try-restart libvirtd etcd
"""
_PUBLISH = f"""\
set -e
rm -rf /srv/updates /tmp/package
mkdir -p /srv/updates /tmp/package/DEBIAN /tmp/package/etc
cd /tmp/package
printf 'Package: {PACKAGE}\\nVersion: %s\\nArchitecture: all\\n' "$version" >DEBIAN/control
printf 'Maintainer: Lab <lab@novacron.invalid>\\nDescription: an update\\n' >>DEBIAN/control
echo {CONFFILE} >DEBIAN/conffiles
echo "default of $version" >.{CONFFILE}
printf %s {shlex.quote(_POSTINST)} >DEBIAN/postinst
chmod 755 DEBIAN/postinst
dpkg-deb --build . /srv/updates
cd /srv/updates
{INDEX_SCRIPT}
echo 'deb [trusted=yes] file:/srv/updates ./' >/etc/apt/sources.list.d/updates.list
"""
# A confined unit mounts /proc again, and would see the boot ID of the kernel that all nodes share.
_OWN_BOOT_ID = """\
set -e
id=/proc/sys/kernel/random/boot_id
echo "C /run/lab-boot-id 0444 - - - $id" >/etc/tmpfiles.d/lab-boot-id.conf
systemd-tmpfiles --create lab-boot-id.conf
for unit in novacron-agent novacron-controlplane; do
    place=/etc/systemd/system/$unit.service.d
    mkdir -p $place
    printf '[Service]\\nBindReadOnlyPaths=/run/lab-boot-id:%s\\n' $id >$place/lab-boot-id.conf
done
"""


def show_own_boot_id(node: FullNode) -> None:
    """Let NovaCron, which is not installed yet, see the container's reboots."""
    node.run(_OWN_BOOT_ID)


def publish(node: FullNode, version: int) -> None:
    """Put a version of the package into a ``file:`` repository on the node."""
    node.run(f"version={version}\n{_PUBLISH}")


def install_and_configure(node: FullNode) -> None:
    """Install version 1 and edit its configuration file, about which an upgrade then asks."""
    publish(node, 1)
    node.run(f"dpkg --install /srv/updates/*.deb && echo edited >{CONFFILE}")


def installed(node: FullNode) -> str:
    """Return the package's version and state, such as ``2 installed``."""
    return node.run(
        f"dpkg-query --show --showformat='${{Version}} ${{db:Status-Status}}' {PACKAGE}"
    )


def manual_examples() -> tuple[str, str, str]:
    """Return the manual's first code blocks: the SSH command, the playbook, and its command."""
    page = (REPOSITORY / "docs" / "maintenance.md").read_text()
    over_ssh, playbook, with_ansible = re.findall(r"^```\w*\n(.*?)^```", page, re.M | re.S)[:3]
    return over_ssh, playbook, with_ansible


class Workstation:
    """An operator's directory, with the inventory ``mine``, and an ssh that has the lab's key."""

    def __init__(self, lab: FullLab, directory: Path, environ: Mapping[str, str]) -> None:
        self._lab, self.directory = lab, directory
        programs = directory / "bin"
        programs.mkdir()
        (directory / "mine").mkdir()
        ssh = shlex.join((str(shutil.which("ssh")), *SSH_OPTIONS))
        (programs / "ssh").write_text(f'#!/bin/sh\nexec {ssh} "$@"\n')
        (programs / "ssh").chmod(0o755)
        path = f"{programs}:{Path(sys.executable).parent}:{environ['PATH']}"
        self._environ = {**environ, "PATH": path, "PYTHONPATH": str(REPOSITORY)}

    def run(self, command: str) -> tuple[int, str, list[str]]:
        """Run a shell command; return its status, its output and the nodes that have rebooted."""
        log, rebooted = LOG_DIR / "workstation.log", list[str]()
        with log.open("a") as output:
            start = output.tell()
            shell = subprocess.Popen(
                ("setpriv", "--pdeathsig=KILL", "sh", "-c", f"exec {command}"),
                cwd=self.directory,
                env=self._environ,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        def has_ended() -> bool:
            rebooted.extend(n.name for n in self._lab.nodes if n.complete_reboot(self._lab.link))
            return shell.poll() is not None

        try:
            wait_until(has_ended, f"the command to end (see {log})", limit_s=EXAMPLE_LIMIT_S)
        finally:
            shell.terminate()
            shell.wait()
        return shell.returncode, log.read_bytes()[start:].decode(), rebooted
