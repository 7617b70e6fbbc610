"""The role turns a node's bridge firewall on, and both firewalls outlast a flush."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.site import Site
from tests.lab.link import wait_until
from tests.release.kept import put_archives
from tests.source_tree import ROOT

pytestmark = [pytest.mark.lab, pytest.mark.long]

UNIT = "novacron-bridge-firewall"
OUR_RULES = "iptables -S | grep -c 'comment novacron' || true"
BINDING = """\
<filterbinding>
  <owner><name>guest</name><uuid>7f3c9f0e-3c43-4f1f-8f5b-0d5a1f6f3c11</uuid></owner>
  <portdev name='port'/><mac address='52:54:00:00:00:01'/><filterref filter='no-mac-spoofing'/>
</filterbinding>
"""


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


def test_nodes_firewall_restores_itself_and_anti_spoofing_after_a_flush() -> None:
    unit = (ROOT / "ansible/roles/agent/templates/novacron-firewall.service.j2").read_text()
    files = {
        "/etc/systemd/system/novacron-firewall.service": unit,
        "/etc/novacron/firewall.nft": "table inet novacron {}\n",
        "/etc/novacron/firewall-bridges.nft": "table bridge novacron {}\n",
        "/root/binding.xml": BINDING,
    }
    with FullLab(1) as lab:
        (node,) = lab.nodes

        def is_protected() -> bool:
            rules = node.run("nft list ruleset")
            wanted = ("table inet novacron ", "table bridge novacron ", "chain libvirt-I-port")
            return all(each in rules for each in wanted)

        for path, text in files.items():
            node.run(f"mkdir -p /etc/novacron && printf %s {shlex.quote(text)} >{path}")
        node.run("systemctl daemon-reload && systemctl start libvirtd novacron-firewall")
        node.run("ip link add port type veth peer name guest")
        node.run("virsh nwfilter-binding-create /root/binding.xml")
        wait_until(is_protected, "the rules")

        # The table of the watchdog may be back first.
        node.run("nft 'flush ruleset; add table inet novacron_watchdog'")
        wait_until(is_protected, "the rules after a flush", limit_s=60)
        node.run("systemctl restart nftables")
        wait_until(is_protected, "the rules after a restart of nftables", limit_s=60)

        node.run("systemctl stop novacron-firewall")
        assert "table inet novacron\n" not in node.run("nft list tables") + "\n"


def test_flush_guard_restores_anti_spoofing_on_a_node_without_a_firewall() -> None:
    guard = "novacron-flush-guard"
    files = {
        f"/etc/systemd/system/{guard}.service": (ROOT / f"systemd/{guard}.service").read_text(),
        "/root/binding.xml": BINDING,
    }
    flushes = (
        "nft flush ruleset",
        "nft 'flush ruleset; add table inet novacron_flush_guard'",
        f"systemctl stop {guard} && nft flush ruleset && systemctl start {guard}",
        "ebtables -t nat -F",
        "ebtables -t nat -F && ebtables -t nat -X",
        "ebtables-save | grep -v -e -port | ebtables-restore",
    )
    with FullLab(1) as lab:
        (node,) = lab.nodes

        def has(text: str) -> bool:
            return text in node.run("nft list ruleset")

        for path, text in files.items():
            node.run(f"printf %s {shlex.quote(text)} >{path}")
        node.run(f"systemctl daemon-reload && systemctl start libvirtd {guard}")
        node.run("ip link add port type veth peer name guest")
        node.run("virsh nwfilter-binding-create /root/binding.xml")
        wait_until(lambda: has("novacron_flush_guard"), "the guard's table")
        for flush in flushes:
            node.run(flush)
            wait_until(lambda: has("jump libvirt-I-port"), f"the rules after {flush}", limit_s=60)
            # Waits until libvirt has finished.
            node.run("virsh nwfilter-binding-delete port")
            node.run("virsh nwfilter-binding-create /root/binding.xml")
        assert node.run(f"journalctl -u {guard}").count("reloading libvirtd") == len(flushes)
