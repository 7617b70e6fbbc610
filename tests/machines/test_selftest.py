"""Tests `novacron cluster selftest` on working machines, and with two common misconfigurations."""

from __future__ import annotations

import msgspec
import pytest

from sdk.views.selftest import CheckView, SelftestView
from tests.machines.cluster import Cluster
from tests.machines.emulator import M1, M2, NODES, SUBNET
from tests.machines.snapshots import EXPORT, NFS_SERVER

pytestmark = pytest.mark.machines


def failed_checks(cluster: Cluster, pool: str) -> list[CheckView]:
    """Test one pool of m2, and return the checks that failed. No VM may be left."""
    outcome = cluster.attempt(f"cluster selftest --node m2 --pool {pool} -o json")
    print(outcome.stdout, outcome.stderr)
    (case,) = msgspec.json.decode(outcome.stdout, type=SelftestView).cases
    failed = [check for check in case.checks if check.state == "failed"]
    assert outcome.returncode == (1 if failed else 0)
    assert failed or {check.state for check in case.checks} == {"passed"}
    assert cluster.api.vms() == ()
    return failed


def test_selftest_passes(cluster: Cluster) -> None:
    assert failed_checks(cluster, "shared") == []


def test_selftest_names_the_remedy_for_root_squash(cluster: Cluster) -> None:
    NFS_SERVER.run(f"exportfs -o rw,root_squash,no_subtree_check {SUBNET}.0/24:{EXPORT}")
    # An agent tries a pool when it first sees it.
    M2.run("systemctl restart novacron-agent")

    (failed,) = failed_checks(cluster, "shared")

    assert (failed.kind, "no_root_squash" in failed.remedy) == ("start", True)
    NFS_SERVER.run("exportfs -r")
    for machine in NODES:
        cluster.wait_for_node(machine)
    # These refusals are the NFS server's.
    cluster.read_journals()
    assert [line for line in cluster.journals.take_refusals() if "write-test" not in line] == []


def test_selftest_names_the_remedy_for_a_blocked_migration_port(cluster: Cluster) -> None:
    chain = "type filter hook input priority filter; tcp dport 49152-49215 drop;"
    M1.run("nft --file -", stdin=f"table inet blocked {{ chain input {{ {chain} }}; }}\n")

    (failed,) = failed_checks(cluster, "default")

    assert (failed.kind, "49152 to 49215 from m2 to m1" in failed.remedy) == ("migrate", True)
    M1.run("nft delete table inet blocked")
