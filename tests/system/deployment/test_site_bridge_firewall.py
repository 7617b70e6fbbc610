"""The role turns a node's bridge firewall on, and the confined agent reports it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.site import Site
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

UNIT = "novacron-bridge-firewall"
OUR_RULES = "iptables -S | grep -c 'comment novacron' || true"


def test_role_turns_the_bridge_firewall_on_and_it_outlasts_a_flush(tmp_path: Path) -> None:
    put_archives(tmp_path)
    with FullLab(1) as lab:
        (node,) = lab.nodes
        site = Site(lab.nodes, lab.nodes, tmp_path)

        def until_reported(*, is_on: bool) -> None:
            wait_until(
                lambda: site.asked("node show n1")["inventory"]["filters_bridges"] is is_on,
                f"filters_bridges to be {is_on}",
            )

        site.set_for(node, agent_bridge_firewall=True)
        site.play("site").checked()
        until_reported(is_on=True)
        rules = node.run(OUR_RULES)
        assert int(rules) > 0

        node.run("echo 0 >/proc/sys/net/bridge/bridge-nf-call-ip6tables")
        until_reported(is_on=False)
        node.run("systemctl restart nftables && systemctl reload nftables")
        until_reported(is_on=True)
        wait_until(lambda: node.run(OUR_RULES) == rules, "the rules to be back")
        for flush in ("iptables -F", "nft flush ruleset"):
            node.run(flush)
            wait_until(lambda: node.run(OUR_RULES) == rules, f"the rules after {flush}")
            wait_until(lambda: node.attempt(f"systemctl is-active {UNIT}").returncode == 0, UNIT)
            until_reported(is_on=True)

        site.set_for(node, agent_bridge_firewall=False)
        site.play("site", "--tags", "agent").checked()
        assert node.attempt(f"systemctl is-enabled {UNIT}").stdout.strip() == "disabled"
        assert node.run(OUR_RULES) == rules
