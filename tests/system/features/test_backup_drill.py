"""All machines of a cell are lost; a target or its bucket, the passphrase and a key suffice.

This is the procedure of docs/disaster-recovery.md, step by step, on empty machines.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.full_root import ensure_root
from tests.lab.containers.site import BOOT, REST_LIMIT_S, Site
from tests.lab.guests.guest_image import ensure_guest_artefacts
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.own_network import own_network
from tests.lab.radosgw import TLS_ENDPOINT, VAULT_KEY, Gateway, shared_gateway
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

TARGET = "/srv/backups/main"
PREPARE_KEY = (
    "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=backup "
    "-keyout backup.key -out backup.crt"
)
INSTALL_VAULT = (
    "python3 -m venv rescue && tar -xC rescue -f vault.tar && "
    "rescue/bin/pip install --no-index rescue/wheels/*.whl"
)


@pytest.fixture
def lab() -> Iterator[FullLab]:
    with FullLab(3) as built:
        yield built


def test_a_lost_cell_comes_back_with_its_vms(lab: FullLab, tmp_path: Path) -> None:
    site, passphrase = backed_up_site(lab, tmp_path)
    vault, lost = lab.nodes[-1], site.asked("vm show web-1")

    lose_all(lab, tmp_path, keeps_backups=True)
    restore_control_plane(site, vault, TARGET, passphrase, tmp_path)
    vault.run("chown -R novacron-vault: /srv/backups")
    site.keeper.run(f"echo {passphrase} >/root/passphrase")
    site.novacron(f"backup target adopt main {TARGET} --passphrase-file /root/passphrase")
    restore_vm(site, lost)


def test_a_lost_site_comes_back_from_its_bucket(tmp_path: Path) -> None:
    # These may download, which nothing can in the lab's network.
    ensure_root()
    ensure_guest_artefacts()
    put_archives(tmp_path / "dist")
    gateway = shared_gateway()
    url = gateway.create_bucket()
    access = f"{url} --endpoint {TLS_ENDPOINT} --key-file /root/key"
    with own_network(), FullLab(3) as lab:
        gateway.ceph.connect_lab()
        vault = lab.nodes[-1]
        hand_out_key(lab, gateway)
        site, passphrase = backed_up_site(lab, tmp_path)
        lost = site.asked("vm show web-1")
        site.novacron(f"backup target copy main {access}")
        until_off_site(site)

        lose_all(lab, tmp_path, keeps_backups=False)
        hand_out_key(lab, gateway)
        for node in (site.keeper, vault):
            node.run(f"echo {passphrase} >/root/passphrase")
        secret = f"{access} --passphrase-file /root/passphrase"
        vault.copy(next((tmp_path / "dist").glob("novacron-vault-*.tar")), Path("/root/vault.tar"))
        vault.run(INSTALL_VAULT, limit_s=REST_LIMIT_S)
        vault.run(f"rescue/bin/novacron-vault fetch {secret} --to /srv/first --only novacron")
        restore_control_plane(site, vault, "/srv/first", passphrase, tmp_path)
        adoption = f"backup target adopt main {secret} --to {TARGET} --yes"
        assert site.asked(f"{adoption} --dry-run")["chosen"]["backups"] == 1
        site.novacron(adoption)
        restore_vm(site, lost)

        assert site.asked("backup target show main").get("copy") is None
        with pytest.raises(LabError, match=f"--take-over {vault.name}"):
            site.novacron(f"backup target copy main {access}")
        site.novacron(f"backup target copy main {access} --take-over {vault.name}")
        site.novacron("backup run web-1")
        until_off_site(site)
        logs = (node.run("journalctl --no-pager") for node in lab.nodes)
        assert not any(VAULT_KEY.secret_access_key in log for log in logs)


def hand_out_key(lab: FullLab, gateway: Gateway) -> None:
    """Give the first machine and the vault the bucket's key, and trust in its server."""
    for node in (lab.nodes[0], lab.nodes[-1]):
        node.run(f"printf '%s\\n' {' '.join(VAULT_KEY)} >/root/key")
        node.copy(gateway.certificate, Path("/usr/local/share/ca-certificates/s3.crt"))
        node.run("update-ca-certificates")


def until_off_site(site: Site) -> None:
    def is_done() -> bool:
        copy = site.asked("backup target show main")["copy"]
        assert not copy.get("problems")
        backups = site.asked("backup ls --vm web-1")["items"]
        return copy.get("pending_bytes") == 0 and all(it.get("off_site") for it in backups)

    wait_until(is_done, "all backups to be off-site", limit_s=REST_LIMIT_S)


def borg(passphrase: str) -> str:
    return f"export BORG_PASSPHRASE={passphrase} BORG_BASE_DIR=/root; cd /root; borg"


def backed_up_site(lab: FullLab, scratch: Path) -> tuple[Site, str]:
    """Install a site, and back up a VM and the control plane; return it with the passphrase."""
    subprocess.run(PREPARE_KEY.split(), cwd=scratch, capture_output=True, check=True)
    put_archives(scratch / "dist")
    first, second, vault = lab.nodes
    site = Site((first, second), (first,), scratch / "dist")
    site.keep_backups_on(vault, scratch / "backup.crt")
    site.play("site").checked()
    site.hand_out_artefacts()
    site.novacron(f"vm create web-1 --disk data=1 {BOOT}")
    wait_until(lambda: "disk boots 1" in site.novacron("vm logs web-1"), "its guest to boot")
    passphrase = site.asked(f"backup target create main {TARGET}")["passphrase"]
    site.novacron("backup plan create nightly --target main")
    site.novacron("backup run web-1")
    wait_until(
        lambda: "file.keys." in vault.run(f"{borg(passphrase)} list --short {TARGET}/novacron"),
        "the control plane's own backup",
        limit_s=REST_LIMIT_S,
    )
    return site, passphrase


def restore_control_plane(
    site: Site, vault: FullNode, target: str, passphrase: str, scratch: Path
) -> None:
    files = {}
    for archive in vault.run(f"{borg(passphrase)} list --short {target}/novacron").split():
        if found := re.fullmatch(r"file\.(control-plane|keys)\.(.+)", archive):
            vault.run(f"{borg(passphrase)} extract {target}/novacron::{archive}")
            files[found[1]] = scratch / found[2]
            files[found[1]].write_bytes(fetched(vault, f"/root/{found[2]}"))
    bring_keys_back(site.keeper, files["keys"], scratch / "backup.key")
    site.play("site").checked()
    restore = ("-e", f"novacron_backup={files['control-plane']}", "-e", "novacron_replace=true")
    site.play("restore", *restore).checked()
    site.until_all_ready()
    for node in site.nodes:
        site.put_artefacts(node)
    wait_until(
        lambda: site.asked("vm show web-1")["status"]["phase"] == "Stopped",
        "the recovery to end",
        limit_s=REST_LIMIT_S,
    )


def restore_vm(site: Site, lost: dict[str, Any]) -> None:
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


def lose_all(lab: FullLab, scratch: Path, *, keeps_backups: bool) -> None:
    """Replace every machine by an empty one; at most the vault's disk with the backups is left."""
    for node in lab.nodes:
        node.crash(lab.link)
    disk = lab.nodes[-1].directory / "upper" / "srv"
    if keeps_backups:
        shutil.move(disk, scratch / "srv")
    for node in lab.nodes:
        shutil.rmtree(node.directory)
        node.prepare(ensure_root(), lab.nodes)
    if keeps_backups:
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
