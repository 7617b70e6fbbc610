"""The examples with which docs/maintenance.md begins, on machines that each have all roles."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.containers import updates
from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_root import ensure_root
from tests.lab.containers.site import BOOT, Site
from tests.lab.containers.updates import Workstation, installed, manual_examples
from tests.lab.guests.guest_image import ensure_guest_artefacts
from tests.lab.own_network import own_network
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

NAMES = ["n1", "n2", "n3"]


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("dist")
    put_archives(place)
    return place


@pytest.fixture(scope="module")
def lab(dist: Path) -> Iterator[FullLab]:
    # These download, which is impossible in the lab's network.
    ensure_root()
    ensure_guest_artefacts()
    with own_network(), FullLab(len(NAMES)) as built:
        yield built


@pytest.fixture(scope="module")
def site(lab: FullLab, dist: Path) -> Site:
    site = Site(lab.nodes, lab.nodes, dist)
    for node in site.nodes:
        updates.show_own_boot_id(node)
    site.play("site").checked()
    site.hand_out_artefacts()
    site.novacron(f"vm create web {BOOT} --disk root=1")
    for node in site.nodes:
        updates.install_and_configure(node)
    return site


@pytest.fixture
def workstation(lab: FullLab, site: Site, tmp_path: Path) -> Workstation:
    ca = tmp_path / "ca.crt"
    ca.write_text(site.keeper.run("cat /etc/novacron/pki/ca.crt"))
    login = {
        "NOVACRON_ENDPOINT": ",".join(site.endpoints),
        "NOVACRON_CA": str(ca),
        "NOVACRON_TOKEN": site.keeper.run("cat /etc/novacron/pki/admin.token").strip(),
        "XDG_STATE_HOME": str(tmp_path),
    }
    workstation = Workstation(lab, tmp_path, site.environment() | login)
    (tmp_path / "mine" / site.inventory.name).symlink_to(site.inventory)
    return workstation


def confirmed(example: str) -> str:
    """Return an example that does not ask whether to start."""
    return f"{example.strip()} --yes"


def assert_updated(site: Site, version: int, rebooted: list[str]) -> None:
    assert sorted(rebooted) == NAMES
    for node in site.nodes:
        assert installed(node) == f"{version} installed"
        files = node.run(f"cat {updates.CONFFILE} {updates.CONFFILE}.dpkg-dist")
        assert files.splitlines() == ["edited", f"default of {version}"]
    assert [node["name"] for node in site.asked("node ls")["items"] if node["cordoned"]] == []
    assert [member["reachable"] for member in site.asked("cluster status")["members"]] == [True] * 3
    assert site.asked("vm show web")["status"]["phase"] == "Running"
    assert "power button" not in site.novacron("vm logs web --bytes 1000000")


def test_apt_over_ssh_reboots_only_after_a_successful_upgrade(
    site: Site, workstation: Workstation
) -> None:
    for node in site.nodes:
        updates.publish(node, 2)
        node.run(f"touch {updates.OBSTACLE}")

    status, output, rebooted = workstation.run(confirmed(manual_examples()[0]))

    assert (status, rebooted) == (1, []), output
    failure = re.search(r"(\S+) is stopped: (\w+): the command .* exit status 100", output)
    assert failure is not None, output
    run, failed = failure.groups()
    for node in site.nodes:
        assert installed(node) == ("2 half-configured" if node.name == failed else "1 installed")
        assert site.asked(f"node show {node.name}")["cordoned"] == (node.name == failed)
        node.run(f"rm {updates.OBSTACLE}")

    resume = f"novacron cluster roll --resume {run} --repeat {failed}"
    status, output, rebooted = workstation.run(resume)

    assert status == 0, output
    assert_updated(site, 2, rebooted)


def test_ansible_playbook_updates_each_node_in_its_turn(
    site: Site, workstation: Workstation
) -> None:
    _, playbook, command = manual_examples()
    (workstation.directory / "update.yml").write_text(playbook)
    for node in site.nodes:
        updates.publish(node, 3)

    status, output, rebooted = workstation.run(confirmed(command))

    assert status == 0, output
    assert_updated(site, 3, rebooted)
