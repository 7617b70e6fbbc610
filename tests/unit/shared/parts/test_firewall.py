"""Tests the text form of firewall rules, and which rules include others."""

from __future__ import annotations

import pytest

from shared.parts.firewall import parse_rule


@pytest.mark.parametrize(
    ("typed", "normal"),
    [
        (" TCP:443 ", "tcp:443"),
        ("tcp:80-80", "tcp:80"),
        ("udp:1-65535", "udp"),
        ("tcp:22@10.1.2.3", "tcp:22@10.1.2.3/32"),
        ("tcp:22@10.0.0.0/255.0.0.0", "tcp:22@10.0.0.0/8"),
        ("ping@2001:DB8:0::/32", "ping@2001:db8::/32"),
        ("any@web-1.prod", "any@web-1.prod"),
    ],
)
def test_rule_has_one_normal_form(typed: str, normal: str) -> None:
    assert str(parse_rule(typed)) == normal
    assert parse_rule(normal) == parse_rule(typed)


@pytest.mark.parametrize(
    ("typed", "cause"),
    [
        ("443", "must begin with tcp"),
        ("unknown", "must begin with tcp"),
        ("icmp:8", "icmp has no ports"),
        ("tcp:", "needs one port"),
        ("tcp:٨٠", "needs one port"),
        ("tcp:0", "from 1 to 65535"),
        ("tcp:90-80", "the lower one first"),
        ("tcp:22@", "needs a subnet or a group"),
        ("tcp:22@10.0.0", "no valid subnet"),
        ("tcp:22@10.0.0.1-10.0.0.9", "no valid subnet"),
        ("tcp:22@fe80::%eth0/64", "no valid subnet"),
        ("tcp:22@10.0.0.5/8", "write 10.0.0.0/8 for the subnet, or 10.0.0.5"),
        ('tcp:22@web" || 1', "needs a subnet or a group"),
    ],
)
def test_bad_rule_is_refused_with_its_cause(typed: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        parse_rule(typed)


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [
        ("any", "tcp:22@web"),
        ("tcp:20-30", "tcp:22"),
        ("icmp", "ping"),
        ("udp@10.0.0.0/8", "udp:53@10.1.0.0/16"),
        ("any@web", "tcp@web"),
    ],
)
def test_wider_rule_covers_a_narrower_one_only(wide: str, narrow: str) -> None:
    assert parse_rule(wide).covers(parse_rule(narrow))
    assert not parse_rule(narrow).covers(parse_rule(wide))


@pytest.mark.parametrize(
    ("one", "other"), [("tcp", "udp"), ("any@web", "any@db"), ("any@::/0", "any@0.0.0.0/0")]
)
def test_unrelated_rules_do_not_cover_each_other(one: str, other: str) -> None:
    assert not parse_rule(one).covers(parse_rule(other))
    assert not parse_rule(other).covers(parse_rule(one))
