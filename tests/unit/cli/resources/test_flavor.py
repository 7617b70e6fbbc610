"""novacron flavor, and VMs that are made with one."""

from __future__ import annotations

from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, an_operation, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

LARGE = {"id": "flavor-1", "name": "m.large", "vcpus": 4, "memory_mib": 8192, "root_gib": 40}
SMALL = {"id": "flavor-2", "name": "m.small", "vcpus": 1, "memory_mib": 512, "root_gib": None}


def test_flavors_are_made_listed_and_deleted(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "flavors", LARGE)
    api.on("GET", "flavors", listing(LARGE, SMALL | {"description": "for tests"}))
    api.on("DELETE", "flavors/m.large", LARGE)
    options = ("--vcpus", "4", "--memory", "8GiB", "--root", "40GiB")
    assert cli.run("flavor", "create", "m.large", *options) == 0
    assert cli.stdout == "m.large created: 4 vCPUs, 8 GiB, root disk of 40 GiB\n"
    sent = {"name": "m.large", "vcpus": 4, "memory_mib": 8192, "root_gib": 40}
    assert api.sent("POST")[0].json() == sent
    assert cli.run("flavor", "ls") == 0
    assert cli.stdout.splitlines() == [
        "NAME      VCPU   MEMORY    ROOT DISK   DESCRIPTION",
        "m.large   4      8 GiB     40 GiB      -",
        "m.small   1      512 MiB   -           for tests",
    ]
    assert cli.run("flavor", "rm", "m.large") == 0
    assert cli.stdout == "m.large deleted\n"


def test_a_vm_is_made_with_a_flavor_and_says_so(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms", an_operation())
    api.on("GET", "vms/web-1", a_vm() | {"flavor": "m.large"})
    options = ("--flavor", "m.large", "--image", "debian", "--disk", "root@fast", "--no-wait")
    assert cli.run("vm", "create", "web-1", *options) == 0
    assert api.sent("POST")[0].json() == {
        "name": "web-1",
        "flavor": "m.large",
        "spec": {"disks": [{"name": "root", "pool": "fast", "source": {"image": "debian"}}]},
    }
    assert cli.run("vm", "show", "web-1") == 0
    assert "Flavor:        m.large" in cli.stdout
