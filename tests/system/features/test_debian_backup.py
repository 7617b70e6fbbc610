"""A real Debian comes back from its backup as another VM, which one logs in to, with its files.

A clone of it has these files, too, and its own name and host keys.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.debian_guest import BOOT_LIMIT_S, NAME, make_debian_vm
from tests.lab.novacron import Novacron
from tests.lab.remote_shell import RemoteShell

pytestmark = [pytest.mark.lab, pytest.mark.long]

FILL = "sudo sh -c 'head -c 20000000 /dev/urandom > /srv/{0}; sync; sha256sum < /srv/{0}'"
HOST_KEY = "cut -d ' ' -f 2 /etc/ssh/ssh_host_ed25519_key.pub"
SUMS = "sudo sha256sum /srv/one /srv/two"


def test_a_debian_comes_back_with_its_files(tmp_path: Path) -> None:
    with Lab(LabPlan(nodes=2, vault=True)) as lab:
        novacron = Novacron(lab.state())
        shell = make_debian_vm(novacron, tmp_path / "key")
        shell.wait_reachable(BOOT_LIMIT_S)
        shell.run("cloud-init status --wait", BOOT_LIMIT_S)
        novacron("backup", "target", "create", "main", str(lab.vault.targets / "main"))

        shell.run(FILL.format("one"))
        novacron("backup", "run", NAME)
        shell.run(FILL.format("two"))
        expected = shell.run(SUMS)
        novacron("backup", "run", NAME)
        newest, first = backups(novacron)
        assert (first["mode"], newest["mode"]) == ("full", "incremental")
        # The guest agent has brought its file systems to rest.
        assert newest["quiesced"]
        shell.run("sudo rm /srv/one /srv/two")

        novacron("backup", "restore", str(newest["id"]), "--name", "copy")
        copy = RemoteShell(
            address=address_of(novacron, "copy"), user=shell.user, key_file=shell.key_file
        )
        assert copy.address != shell.address
        copy.wait_reachable(BOOT_LIMIT_S)
        assert copy.run(SUMS) == expected

        novacron("vm", "clone", "copy", "twin")
        twin = replace(copy, address=address_of(novacron, "twin"))
        twin.wait_reachable(BOOT_LIMIT_S)
        assert twin.run(SUMS) == expected
        assert twin.run("hostname").strip() == "twin"
        assert twin.run(HOST_KEY) != copy.run(HOST_KEY)
        assert twin.run("cat /etc/machine-id") == copy.run("cat /etc/machine-id")


def backups(novacron: Novacron) -> list[dict[str, object]]:
    """Return the VM's backups, newest first."""
    listing = msgspec.json.decode(novacron("backup", "ls", "--vm", NAME, "-o", "json"))
    found: list[dict[str, object]] = listing["items"]
    return found


def address_of(novacron: Novacron, name: str) -> str:
    vm = msgspec.json.decode(novacron("vm", "show", name, "-o", "json"))
    return str(vm["status"]["nics"][0]["address"])
