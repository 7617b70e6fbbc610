"""A site that begins with one machine for its control plane, loses that, and grows to three."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.site import BOOT, REST_LIMIT_S, Site, guests_of
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

NODES = 3
# All that the control plane has on its machine, but not what the node's agent has there.
CONTROL_PLANE = (
    "/etc/novacron/pki /etc/novacron/etcd /etc/novacron/tls /etc/novacron/cluster.json "
    "/etc/novacron/admin-key.json /etc/novacron/controlplane.toml /var/lib/novacron/controlplane "
    "/var/lib/etcd/novacron /opt/novacron/current/controlplane"
)


@pytest.fixture(scope="module")
def lab() -> Iterator[FullLab]:
    with FullLab(NODES) as built:
        yield built


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("dist")
    put_archives(place)
    return place


@pytest.fixture(scope="module")
def small(lab: FullLab, dist: Path) -> Site:
    """Return the site with one member and one replica, and a VM."""
    site = Site(lab.nodes, lab.nodes[:1], dist)
    site.play("site").checked()
    site.hand_out_artefacts()
    site.novacron(f"vm create web-1 {BOOT}")
    return site


def test_a_machine_that_had_it_all_is_put_back_from_its_two_backups(
    small: Site, tmp_path: Path
) -> None:
    guests = {node.name: guests_of(node) for node in small.nodes}
    key, certificate = tmp_path / "backup.key", tmp_path / "backup.crt"
    _openssl(
        *("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=backup", "-days", "1"),
        *("-keyout", str(key), "-out", str(certificate)),
    )
    place = tmp_path / "backups"
    place.mkdir()
    options = {"novacron_backup_dir": place, "novacron_backup_certificate": certificate}
    words = [word for name, value in options.items() for word in ("-e", f"{name}={value}")]
    small.play("backup", *words).checked()
    backup, sealed = sorted(place.iterdir())
    assert {file.stat().st_mode & 0o077 for file in (backup, sealed)} == {0}

    small.keeper.run("systemctl stop novacron-controlplane etcd")
    small.keeper.run(f"rm -r {CONTROL_PLANE}")
    refused = small.play("site")
    assert refused.status != 0
    assert "n1 has lost /etc/novacron/pki" in refused.text

    archive = tmp_path / "pki.tar.gz"
    _openssl(
        *("cms", "-decrypt", "-binary", "-inform", "DER", "-inkey", str(key)),
        *("-in", str(sealed), "-out", str(archive)),
    )
    small.keeper.copy(archive, Path("/root/pki.tar.gz"))
    small.keeper.run("mkdir /etc/novacron/pki && tar -xzf /root/pki.tar.gz -C /etc/novacron/pki")
    small.play("site").checked()
    small.play(
        "restore", "-e", f"novacron_backup={backup}", "-e", "novacron_replace=true"
    ).checked()
    wait_until(
        lambda: not small.asked("cluster status")["restore"]["recovering"],
        "the recovery to end",
        limit_s=REST_LIMIT_S,
    )
    small.until_all_ready()
    assert small.asked("vm show web-1")["status"]["phase"] == "Running"
    assert {node.name: guests_of(node) for node in small.nodes} == guests


def test_etcd_grows_from_one_member_to_three(small: Site, lab: FullLab, dist: Path) -> None:
    grown = Site(lab.nodes, lab.nodes, dist)
    refused = grown.play("site")
    assert refused.status != 0
    for name in ("n2", "n3"):
        assert f"replace_etcd_member -e novacron_member={name}" in refused.text
        grown.play("replace_etcd_member", "-e", f"novacron_member={name}").checked()
    grown.play("site").checked()
    grown.until_all_ready()
    status = grown.asked("cluster status")
    assert [member["reachable"] for member in status["members"]] == [True] * NODES
    assert len(status["replicas"]) == NODES
    assert grown.asked("vm show web-1")["status"]["phase"] == "Running"

    lab.nodes[0].run("systemctl stop etcd")
    grown.novacron("vm rm web-1 --yes")
    lab.nodes[0].run("systemctl start etcd")


def test_members_are_not_started_empty_elsewhere(small: Site, lab: FullLab, dist: Path) -> None:
    site = Site(lab.nodes, lab.nodes, dist)
    refused = site.play("site", "-e", "etcd_data_dir=/var/lib/etcd/elsewhere")
    assert refused.status != 0
    assert "where etcd_data_dir was changed, change it back" in refused.text.replace("\n", " ")
    site.play("site").checked()
    status = site.asked("cluster status")
    assert [member["reachable"] for member in status["members"]] == [True] * NODES


def _openssl(*words: str) -> None:
    subprocess.run(["openssl", *words], check=True, capture_output=True)
