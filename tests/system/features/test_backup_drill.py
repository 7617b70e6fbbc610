"""All machines of a cell are lost; a target, its passphrase and a key bring everything back.

This is the procedure of docs/disaster-recovery.md, step by step, on empty machines.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.full_root import ensure_root
from tests.lab.containers.site import BOOT, REST_LIMIT_S, Site
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

TARGET = "/srv/backups/main"
PREPARE_KEY = (
    "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=backup "
    "-keyout backup.key -out backup.crt"
)


@pytest.fixture
def lab() -> Iterator[FullLab]:
    with FullLab(3) as built:
        yield built


def test_a_lost_cell_comes_back_with_its_vms(lab: FullLab, tmp_path: Path) -> None:
    subprocess.run(PREPARE_KEY.split(), cwd=tmp_path, capture_output=True, check=True)
    archives = tmp_path / "dist"
    archives.mkdir()
    put_archives(archives)
    first, second, vault = lab.nodes
    site = Site((first, second), (first,), archives)
    site.keep_backups_on(vault, tmp_path / "backup.crt")
    site.play("site").checked()
    site.hand_out_artefacts()
    site.novacron(f"vm create web-1 --disk data=1 {BOOT}")
    wait_until(lambda: "disk boots 1" in site.novacron("vm logs web-1"), "its guest to boot")
    passphrase = site.asked(f"backup target create main {TARGET}")["passphrase"]
    site.novacron("backup plan create nightly --target main")
    site.novacron("backup run web-1")
    lost = site.asked("vm show web-1")
    borg = f"export BORG_PASSPHRASE={passphrase} BORG_BASE_DIR=/root; cd /root; borg"
    wait_until(
        lambda: "file.keys." in vault.run(f"{borg} list --short {TARGET}/novacron"),
        "the control plane's own backup",
        limit_s=REST_LIMIT_S,
    )

    lose_all(lab, vault, tmp_path)
    files = {}
    for archive in vault.run(f"{borg} list --short {TARGET}/novacron").split():
        if found := re.fullmatch(r"file\.(control-plane|keys)\.(.+)", archive):
            vault.run(f"{borg} extract {TARGET}/novacron::{archive}")
            files[found[1]] = tmp_path / found[2]
            files[found[1]].write_bytes(fetched(vault, f"/root/{found[2]}"))
    bring_keys_back(first, files["keys"], tmp_path / "backup.key")
    site.play("site").checked()
    restore = ("-e", f"novacron_backup={files['control-plane']}", "-e", "novacron_replace=true")
    site.play("restore", *restore).checked()
    site.until_all_ready()
    site.put_artefacts(first)
    site.put_artefacts(second)

    wait_until(
        lambda: site.asked("vm show web-1")["status"]["phase"] == "Stopped",
        "the recovery to end",
        limit_s=REST_LIMIT_S,
    )

    vault.run("chown -R novacron-vault: /srv/backups")
    site.keeper.run(f"echo {passphrase} >/root/passphrase")
    site.novacron(f"backup target adopt main {TARGET} --passphrase-file /root/passphrase")
    (backup,) = site.asked("backup ls --vm web-1")["items"]
    site.novacron(f"backup restore {backup['id']} --over web-1 --yes")
    found = site.asked("vm show web-1")
    assert (found["id"], found["spec"]) == (lost["id"], lost["spec"])
    # The guest counts its boots on its disk.
    wait_until(
        lambda: "disk boots 2" in site.novacron("vm logs web-1"),
        "the guest to boot from its disk",
        limit_s=REST_LIMIT_S,
    )


def lose_all(lab: FullLab, vault: FullNode, scratch: Path) -> None:
    """Replace every machine by an empty one; the disk with the backups is all that is left."""
    for node in lab.nodes:
        node.crash(lab.link)
    disk = vault.directory / "upper" / "srv"
    shutil.move(disk, scratch / "srv")
    for node in lab.nodes:
        shutil.rmtree(node.directory)
        node.prepare(ensure_root(), lab.nodes)
    shutil.move(scratch / "srv", disk)
    for node in lab.nodes:
        node.boot(lab.link)
    for node in lab.nodes:
        node.wait_running(lab.link)


def fetched(node: FullNode, path: str) -> bytes:
    """Return a file of a node."""
    return bytes.fromhex(node.run(f"od -An -v -tx1 {path}").replace("\n", " "))


def bring_keys_back(first: FullNode, sealed: Path, key: Path) -> None:
    """Open the CAs' keys with the key from the safe, and put them on the first machine."""
    opened = sealed.with_suffix(".tar.gz")
    words = ("openssl", "cms", "-decrypt", "-binary", "-inform", "DER", "-in", str(sealed))
    subprocess.run((*words, "-inkey", str(key), "-out", str(opened)), check=True)
    first.copy(opened, Path("/root/pki.tar.gz"))
    first.run("mkdir -p /etc/novacron/pki && tar -xzC /etc/novacron/pki -f /root/pki.tar.gz")
