"""Follows the Debian package from installation to purge, under a guest that must keep running.

Another guest runs from the previous release's package to this one, back, and forward again. The
server has no compiler and no route out, and the user has only sudo.
"""

from __future__ import annotations

import json
import shlex
import shutil
import time
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from sdk.views.vm import VmView
from shared.parts.containers import HELPER_INITRD
from shared.version import VERSION
from standalone.container_guest import ARTEFACT_DIR
from tests import previous_release
from tests.contract import agent_guest
from tests.lab.commands import run
from tests.lab.containers.bootstrap import SUITES
from tests.lab.containers.builder import build_package
from tests.lab.containers.fresh_server import (
    HOME,
    USE_CATALOG_MIRROR,
    as_user,
    fresh_server,
    publish_image,
)
from tests.lab.containers.full_node import FullNode
from tests.lab.guests import boot_disk, guest_image
from tests.lab.guests.numbered_blocks import FIRST_MIB
from tests.lab.layout import REPOSITORY, LabError
from tests.machine_cache import cached
from tests.machines.guests import Guest
from tests.release.package import install_command
from tests.worlds.integration.plain_objects import plain_requests

pytestmark = [pytest.mark.lab, pytest.mark.long]

NEWER = f"{VERSION.rpartition('.')[0]}.99"
OLD = previous_release.VERSION
# apt installs over 200 packages, on a machine that may be busy.
LIMIT_S = 1_200.0
INSTALL = install_command()
HELPER = ARTEFACT_DIR / HELPER_INITRD
PARTS = ("controlplane", "agent", "vault")
WRITE = f"dd if=/dev/urandom of=/dev/vda bs=1M seek={FIRST_MIB} count=1 conv=fsync"
READ = f"dd if=/dev/vda of=/part bs=1M skip={FIRST_MIB} count=1 iflag=direct; md5sum </part"
# Kills apt with all its children once postinst has filled part of the environment.
KILLED_INSTALL = f"""\
sudo systemd-run --quiet --unit install --same-dir {INSTALL.removeprefix("sudo ")}
until compgen -G '/opt/novacron/.installing/up/lib/*/site-packages/*'; do
    test -L /run/systemd/units/invocation:install.service
    sleep 0.2
done
sudo systemctl kill --signal KILL install
"""


@pytest.mark.parametrize("suite", SUITES.values())
def test_guest_runs_from_installation_to_purge(suite: str, tmp_path: Path) -> None:
    package = build_package(suite, tmp_path / "first")
    newer = build_package(suite, tmp_path / "newer", newer_tree(tmp_path / "tree"))
    with fresh_server(suite, package) as server:
        publish_image(server, ensure_image())
        story = Story(server)
        story.install()
        guest = story.create_vm()
        identity = (guest.qemu_pid(), guest.boot_id())
        story.back_up_and_restore(guest, "first")
        story.upgrade(newer, VERSION, NEWER)
        story.back_up_and_restore(guest, "upgraded")
        story.roll_back(VERSION)
        backup, checksum = story.back_up_and_restore(guest, "rolled-back")
        data = guest.run(READ)
        story.remove()
        story.install_again()
        assert story.restore(backup, "reinstalled") == checksum
        assert (guest.qemu_pid(), guest.boot_id()) == identity
        assert guest.run(READ) == data


@pytest.mark.parametrize("suite", SUITES.values())
def test_guest_runs_through_upgrade_from_previous_package_and_rollback(
    suite: str, tmp_path: Path
) -> None:
    old = build_package(suite, tmp_path / "old", previous_release.unpack_with_packaging(tmp_path))
    package = build_package(suite, tmp_path / "new")
    with fresh_server(suite, old) as server:
        publish_image(server, ensure_image())
        story = Story(server)
        story.install_previous()
        guest = story.create_vm()
        identity = (guest.qemu_pid(), guest.boot_id())
        story.change_objects(0)
        steps = {
            "upgraded": partial(story.upgrade, package, OLD, VERSION),
            "rolled-back": partial(story.roll_back, OLD),
            "upgraded-again": story.switch_again,
            "finalized": story.finalize,
        }
        for number, (name, step) in enumerate(steps.items(), 1):
            # Each release restores the backup and merges the snapshot that the other one has made.
            backup, checksum = story.back_up(guest)
            story.take_snapshot(name)
            data = guest.run(f"{WRITE}; {READ}")
            step()
            story.delete_snapshot(name)
            story.change_objects(number)
            assert story.restore(backup, name) == checksum != data
            assert (guest.qemu_pid(), guest.boot_id(), guest.run(READ)) == (*identity, data), name


class Story:
    """The user's steps. Prints each command with the seconds since the first (`pytest -s`)."""

    def __init__(self, server: FullNode) -> None:
        self._server = server
        self._began_s = time.monotonic()

    def install(self) -> None:
        self._run(KILLED_INSTALL)
        with pytest.raises(LabError, match="has not finished"):
            self._run("novacron --version")
        assert "sudo novacron up --install" in self._run(f"sudo dpkg --configure -a; {INSTALL}")
        assert self._processes() == []
        assert self._server.attempt("systemctl is-enabled etcd").stdout == "disabled\n"
        assert self._server.attempt("command -v gcc cc").stdout == ""
        assert "libgtk" not in self._server.run("dpkg --get-selections")
        self._run("sudo novacron up --install")
        self._require_version(VERSION)
        self._server.run(f"test -s {HELPER}")

    def install_previous(self) -> None:
        self._run(f"{INSTALL}; sudo novacron up --install")
        self._require_version(OLD)

    def create_vm(self) -> Guest:
        self._run(USE_CATALOG_MIRROR + "novacron image import debian-13")
        self._run("novacron network create nat --nat --subnet 10.77.1.0/24")
        self._run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
        assert "ssh debian@10.77.1." in self._run(
            "novacron vm create web --vcpus 1 --memory 256MiB --image debian-13 --nic nat "
            "--ssh-key ~/.ssh/id_ed25519.pub"
        )
        return self._guest("web")

    def back_up(self, guest: Guest) -> tuple[str, str]:
        """Return a new backup's ID, and the checksum of the data in it."""
        checksum = guest.run(f"{WRITE}; {READ}")
        earlier = self._backups()
        self._run("novacron backup run web")
        (backup,) = self._backups() - earlier
        return backup, checksum

    def back_up_and_restore(self, guest: Guest, name: str) -> tuple[str, str]:
        backup, checksum = self.back_up(guest)
        assert guest.run(f"{WRITE}; {READ}") != checksum
        assert self.restore(backup, name) == checksum
        return backup, checksum

    def restore(self, backup: str, name: str) -> str:
        """Return the checksum that a restored guest reads."""
        self._run(f"novacron backup restore {backup} --name {name}")
        checksum = self._guest(name).run(READ)
        self._run(f"novacron vm rm {name} --yes")
        return checksum

    def change_objects(self, number: int) -> None:
        commands = (
            ("novacron", "api", method, path.lstrip("/"), *([json.dumps(body)] if body else []))
            for method, path, body in plain_requests(number)
        )
        self._run("\n".join(map(shlex.join, commands)))

    def take_snapshot(self, name: str) -> None:
        self._run(f"novacron vm snapshot take web {name}")

    def delete_snapshot(self, name: str) -> None:
        self._run(f"novacron vm snapshot rm web {name} --yes")

    def upgrade(self, package: Path, old: str, new: str) -> None:
        files = f"/opt/novacron/{old} /opt/novacron/current /etc/systemd/system /etc/novacron"
        before = (self._services(), self._checksums(files))
        self._run("rm novacron_*.deb")
        self._server.copy(package, HOME)
        assert "sudo novacron up --install" in self._run(INSTALL)
        assert (self._services(), self._checksums(files)) == before
        self._run("sudo systemctl restart novacron-agent")
        self._require_version(old)
        self._run(f"sudo rm -f {HELPER}; sudo novacron up --install; test -s {HELPER}")
        self._require_version(new)

    def roll_back(self, old: str) -> None:
        self._run("sudo novacron up --rollback")
        self._require_version(old)

    def switch_again(self) -> None:
        self._run("sudo novacron up --install")
        self._require_version(VERSION)
        assert self._ask("cluster status")["upgrade_pending"]

    def finalize(self) -> None:
        self._run("novacron cluster finalize-upgrade")
        assert not self._ask("cluster status")["upgrade_pending"]
        before = self._services()
        with pytest.raises(LabError, match="was finalized"):
            self._run("sudo novacron up --rollback")
        assert self._services() == before

    def remove(self) -> None:
        before = (self._services(), self._packages())
        for verb in ("remove", "purge --autoremove"):
            with pytest.raises(LabError, match="sudo novacron up --uninstall"):
                self._run(f"sudo apt {verb} novacron")
            assert (self._services(), self._packages()) == before
        self._run("sudo novacron up --uninstall")
        assert self._processes() == []

        data = "/etc/novacron /var/lib/novacron /var/lib/etcd /var/lib/libvirt/images /srv/backups"
        kept = self._checksums(data)
        self._run("sudo apt remove novacron")
        self._run("sudo apt purge --autoremove novacron")
        assert self._checksums(data) == kept
        assert self._server.run("find /opt /usr/bin -path '*novacron*'") == ""

    def install_again(self) -> None:
        self._run(f"{INSTALL}; sudo novacron up --install")
        self._require_version(NEWER)
        assert self._ask("vm show web")["status"]["phase"] == "Running"

    def _run(self, script: str) -> str:
        # Hardened servers have this umask, and sudo passes it on.
        output = self._server.run(as_user(f"umask 077; exec 2>&1\n{script}"), LIMIT_S)
        print(f"$ {script}\n{output[-2_000:]}[{time.monotonic() - self._began_s:.0f} s]")
        return output

    def _ask(self, words: str) -> Any:
        return json.loads(self._server.run(as_user(f"novacron {words} -o json")))

    def _guest(self, name: str) -> Guest:
        vm = msgspec.convert(self._ask(f"vm show {name}"), VmView)
        return Guest(self._server, vm).wait_for_agent()

    def _backups(self) -> set[str]:
        return {backup["id"] for backup in self._ask("backup ls --vm web")["items"]}

    def _require_version(self, version: str) -> None:
        assert self._ask("cluster status")["version"] == version
        for part in PARTS:
            pid = f"$(systemctl show --property MainPID --value novacron-{part})"
            assert f"/opt/novacron/{version}/up/" in self._server.run(f"cat /proc/{pid}/maps")

    def _processes(self) -> list[str]:
        return self._server.attempt("pgrep -af '^(/opt/novacron/|/usr/bin/etcd)'").stdout.split()

    def _services(self) -> str:
        units = " ".join(f"novacron-{part}" for part in (*PARTS, "etcd"))
        return self._server.run(f"systemctl show --property MainPID,ActiveState {units}")

    def _packages(self) -> list[str]:
        query = "dpkg-query --show --showformat '${Package} ${db:Status-Status}\\n'"
        return self._server.run(query).splitlines()

    def _checksums(self, directories: str) -> list[str]:
        """List links, and files with checksums, except growing logs and the vault's reserve."""
        files = (
            "-type l -printf '%p %l\\n' -o "
            "-type f ! -name '*.log' ! -name .novacron-reserve -exec cksum {} +"
        )
        return sorted(self._server.run(f"find {directories} {files}").splitlines())


def newer_tree(tree: Path) -> Path:
    """Copy this tree, with a higher version."""
    ignored = shutil.ignore_patterns(".*", "__pycache__", "dist", "node_modules")
    shutil.copytree(REPOSITORY, tree, symlinks=True, ignore=ignored)
    file = tree / "shared/version.py"
    file.write_text(file.read_text().replace(f'"{VERSION}"', f'"{NEWER}"'))
    return tree


def ensure_image() -> Path:
    """Return a qcow2 image from which the tiny guest boots."""

    def build(entry: Path) -> None:
        agent_guest.ensure_agent_guest(entry)
        raw = boot_disk.make_boot_disk(entry / "raw", artefacts=entry)
        run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", str(raw), str(entry / "image"))
        raw.unlink()

    sources = (agent_guest.__file__, boot_disk.__file__, guest_image.__file__)
    return cached("tiny-image", map(Path, sources), build) / "image"
