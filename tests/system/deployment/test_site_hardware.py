"""The role installs the hardware timer, and the confined agent reads what its unit writes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.site import Site
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

FILE = "/run/novacron-hardware/smart.jsonl"


def test_role_starts_the_timer_and_the_agent_reads_its_file(tmp_path: Path) -> None:
    put_archives(tmp_path)
    with FullLab(1) as lab:
        (node,) = lab.nodes
        site = Site(lab.nodes, lab.nodes, tmp_path)
        site.play("site").checked()

        wait_until(lambda: site.asked("node hardware n1")["as_of"], "the timer's first run")
        assert node.run(f"stat -c '%U %a' {FILE}").strip() == "root 644"
        assert '"scanned":true' in node.run(f"cat {FILE}")
        node.run("systemd-analyze verify novacron-hardware.service novacron-hardware.timer")
        assert node.run("systemctl is-active novacron-start-guard").strip() == "active"
        next_run = "systemctl show -P NextElapseUSecMonotonic novacron-hardware.timer"
        wait_until(lambda: node.run(next_run).strip() != "infinity", "the next run to be due")

        node.run(f"echo broken >{FILE}")
        assert "is broken" in site.asked("node hardware n1")["unknown"][0]
        node.run("systemctl start novacron-hardware")
        assert site.asked("node hardware n1")["as_of"]
