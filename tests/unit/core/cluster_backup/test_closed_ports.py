"""Tests which ports of security groups stay closed when an older backup is restored."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.cluster_backup.revocations import Revocations
from controlplane.features.security_groups.commands import (
    ChangeSecurityGroup,
    DeleteSecurityGroup,
    RuleChange,
)
from shared.parts.firewall import RULES_MAX, FirewallRule, parse_rule
from shared.records.network.security_groups import CHANGED_RULES, SecurityGroup
from tests.worlds.core.revocations import SHOP, TIMES, audited, records_of, restored
from tests.worlds.core.world import USER


def rules(text: str) -> tuple[FirewallRule, ...]:
    return tuple(map(parse_rule, text.split()))


WEB = SecurityGroup(id="group-1", name="web", tenant=SHOP.id, **TIMES)
MANY = " ".join(f"tcp:{port}@10.0.0.0/8" for port in range(1, 50))


def set_rules(direction: str, text: str) -> ChangeSecurityGroup:
    change: dict[str, Any] = {direction: RuleChange(replaced=rules(text))}
    return ChangeSecurityGroup(tenant=WEB.tenant, name=WEB.name, by=USER, **change)


@pytest.mark.parametrize("direction", ["inbound", "outbound"])
@pytest.mark.parametrize(
    ("old", "later", "expected", "lacks_rules"),
    [
        ("tcp:22 tcp:80", ["tcp:80"], "tcp:80", False),
        ("tcp:22 tcp:80", ["tcp:80", "tcp:80 tcp:22"], "tcp:22 tcp:80", False),
        ("tcp:22", ["tcp:22 tcp:80", "tcp:22"], "tcp:22", False),
        ("tcp:22", ["tcp:22 tcp:80"], "tcp:22", True),
        ("tcp:22", ["tcp:22@10.0.0.0/8 tcp:22@::/0"], "tcp:22@10.0.0.0/8 tcp:22@::/0", False),
        ("tcp:22 tcp:443", ["any@10.0.0.0/8"], "tcp:22@10.0.0.0/8 tcp:443@10.0.0.0/8", True),
        ("tcp:8000-8080", ["tcp:8010-8090"], "tcp:8010-8080", True),
        ("tcp:8000-8080", ["tcp:8081-8090 udp:8000"], "", True),
        ("ping@10.0.0.0/8", ["icmp@10.1.0.0/16"], "ping@10.1.0.0/16", True),
        ("any@web", ["tcp:22"], "tcp:22@web", True),
        ("any", ["tcp:22 tcp udp:53"], "tcp udp:53", False),
        ("any@web tcp:22", ["any@web"], "any@web", False),
        ("any@web tcp:22@10.0.0.0/8", ["tcp:22@10.0.0.0/8"], "tcp:22@10.0.0.0/8", False),
        ("tcp:22@10.0.0.0/8", ["tcp:22"], "tcp:22@10.0.0.0/8", True),
        ("tcp:22@10.0.0.0/8", ["tcp:22@fd00::/8"], "", True),
        ("any", ["udp:53 ping"], "udp:53 ping", False),
        pytest.param(f"{MANY} udp:53", ["udp:53"], "udp:53", False, id="many"),
    ],
)
def test_a_security_group_allows_only_what_it_did_both_in_the_backup_and_last(
    direction: str, old: str, later: list[str], expected: str, lacks_rules: bool
) -> None:
    backup = (SHOP, replace(WEB, **{direction: rules(old)}))
    result = restored(backup, audited(backup, *(set_rules(direction, text) for text in later)))

    assert records_of(result)[WEB.id] == replace(WEB, **{direction: rules(expected)})
    assert result.revoked == ("rules of security group web of tenant shop",) * (old != expected)
    assert ["lacks newer rules" in doubt for doubt in result.unclear] == [True] * lacks_rules


@pytest.mark.parametrize(
    ("old", "later", "is_named"),
    [
        ("tcp:5432 tcp:80", "tcp:80 tcp:5432@app", False),
        ("any", "tcp:5432@app", False),
        ("tcp:5432@10.0.0.0/8 tcp:22", "tcp:5432@app", True),
        ("tcp:5432@web", "tcp:5432@app", True),
        ("tcp:5432@app", "tcp:5432@10.0.0.0/8", True),
    ],
)
@pytest.mark.parametrize("has_app", [False, True])
def test_a_rule_has_its_last_peer_if_that_was_changed_to_or_from_a_group(
    old: str, later: str, is_named: bool, has_app: bool
) -> None:
    app, backup = replace(WEB, id="group-2", name="app"), (SHOP, replace(WEB, inbound=rules(old)))
    log = audited((*backup, app), set_rules("inbound", later))
    result = restored((*backup, app) if has_app else backup, log)

    assert records_of(result)[WEB.id].inbound == rules(later)
    (doubt,) = result.unclear
    assert ("may allow more" in doubt, "its members" in doubt) == (is_named, "@app" in later)


@pytest.mark.parametrize(("old_out", "later_out", "counts"), [(0, 0, (100, 0)), (1, 1, (10, 1))])
def test_a_group_has_its_last_rules_if_the_common_ones_are_too_many(
    old_out: int, later_out: int, counts: tuple[int, int]
) -> None:
    result, group = narrowed_to_subnets(10, ports_up_to(old_out), ports_up_to(later_out))

    assert (len(group.inbound), len(group.outbound)) == counts
    assert all(rule.subnet for rule in group.inbound)
    assert ("may allow more" in result.unclear[0]) is (counts[0] == 10)


def test_the_common_rules_of_both_directions_stay_within_the_limit() -> None:
    _, group = narrowed_to_subnets(9, "any", ports_up_to(60))

    assert (len(group.inbound), len(group.outbound)) == (10, 60)


def ports_up_to(count: int) -> str:
    return " ".join(f"tcp:{port}" for port in range(1, count + 1))


def narrowed_to_subnets(ports: int, old_out: str, later_out: str) -> tuple[Revocations, Any]:
    """Restore a group whose open ports have since been replaced by ten subnets."""
    subnets = " ".join(f"any@10.{number}.0.0/16" for number in range(RULES_MAX // 10))
    backup = (SHOP, replace(WEB, inbound=rules(ports_up_to(ports)), outbound=rules(old_out)))
    log = audited(backup, set_rules("inbound", subnets), set_rules("outbound", later_out))
    result = restored(backup, log)
    return result, records_of(result)[WEB.id]


def test_a_port_that_was_closed_after_a_restore_stays_closed_in_the_next() -> None:
    backup = (SHOP, replace(WEB, inbound=rules("tcp:22@10.0.0.0/8 tcp:22@web")))
    log = audited(backup, set_rules("inbound", "tcp:22"))
    first = tuple(records_of(restored(backup, log)).values())
    log += audited(first, set_rules("inbound", "tcp:22@web"))

    assert records_of(restored(backup, log))[WEB.id].inbound == rules("tcp:22@web")


def test_a_security_group_that_was_deleted_or_changed_by_release_0_7_stays_and_is_named() -> None:
    backup = (SHOP, replace(WEB, inbound=rules("tcp:22")))
    deletion = DeleteSecurityGroup(group_id=WEB.id, by=USER)
    changed, deleted = audited(backup, set_rules("inbound", ""), deletion)
    known = tuple(change for change in changed.changes if CHANGED_RULES not in change.field)

    for entry, doubt in ((replace(changed, changes=known), "abridged"), (deleted, "was removed")):
        result = restored(backup, [entry])
        assert records_of(result)[WEB.id] == backup[1]
        assert doubt in result.unclear[0]
