"""OVN of Debian 12 and 13 in one cluster: n1 has the older, n2 the newer; both are replicas."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.containers.builder import build_archives
from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_ovn import (
    create,
    describe_tunnels,
    is_connected,
    losing_nothing,
    talk,
)
from tests.lab.containers.full_root import ensure_root, own_suite
from tests.lab.containers.site import REST_LIMIT_S, Site
from tests.lab.guests.talking_guest import talking
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

SUITES = {"n1": "bookworm", "n2": "trixie"}
FIRST, SECOND = "10.0.0.11", "10.0.0.12"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    dist = tmp_path_factory.mktemp("dist")
    put_archives(dist)
    for suite in set(SUITES.values()) - {own_suite()}:
        build_archives(suite, dist)
    roots = {name: ensure_root(suite) for name, suite in SUITES.items()}
    with FullLab(2, tunnels=True, roots=roots) as lab:
        site = Site(lab.nodes, lab.nodes[:1], dist)
        site.add_replica(lab.nodes[1])
        describe_tunnels(site)
        for node in site.nodes:
            site.set_for(node, agent_ovn=True)
            site.put_artefacts(node)
        site.play("site").checked()
        site.until_all_ready()
        yield site


def test_guests_on_nodes_of_both_releases_talk(site: Site) -> None:
    lead(site, "n1")
    releases = [node["inventory"]["ovn"]["release"] for node in site.asked("node ls")["items"]]
    assert sorted(release[:5] for release in releases) == ["23.03", "25.03"]
    site.novacron("network create app --overlay --subnet 10.0.0.0/24")

    create(site, "app-1", f"app={FIRST}", talking(dhcp="eth0", peers=[SECOND]))
    create(site, "app-2", f"app={SECOND}", talking(dhcp="eth0"))

    talk(site, "app-1", SECOND).mark()


def test_a_newer_leader_serves_no_node_and_traffic_goes_on(site: Site) -> None:
    with losing_nothing(talk(site, "app-1", SECOND)):
        lead(site, "n2")
        wait_for_state(site, "n2", "too_new")
        assert not any(map(is_connected, site.nodes))

        lead(site, "n1")
        wait_for_state(site, "n1", "serving")
        wait_until(lambda: all(map(is_connected, site.nodes)), "nodes", limit_s=REST_LIMIT_S)


def test_a_newer_leader_serves_once_the_older_nodes_are_empty(site: Site) -> None:
    site.novacron("vm rm app-1 --yes")
    lead(site, "n2")
    wait_for_state(site, "n2", "serving")

    create(site, "new-2", "app", talking(dhcp="eth0", peers=[SECOND]))

    talk(site, "new-2", SECOND).mark()


def lead(site: Site, replica: str) -> None:
    def leads() -> bool:
        leader = site.asked("cluster status")["leader"]
        if leader and leader["replica"] != replica:
            site.novacron("cluster step-down")
        return bool(leader and leader["replica"] == replica)

    wait_until(leads, f"{replica} to lead", limit_s=REST_LIMIT_S)


def wait_for_state(site: Site, replica: str, state: str) -> None:
    def holds() -> bool:
        ovn = site.asked("cluster status")["ovn"]
        return bool((ovn["replica"], ovn["state"]) == (replica, state))

    wait_until(holds, f"OVN to be {state} on {replica}", limit_s=REST_LIMIT_S)
