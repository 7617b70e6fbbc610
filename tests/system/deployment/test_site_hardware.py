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
DEADLOCK = "import ctypes as c; c.CDLL(None).syscall(202, c.byref(c.c_int(0)), 128, 0, None)"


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
        next_run = "systemctl show -P NextElapseUSecMonotonic novacron-hardware.timer"
        wait_until(lambda: node.run(next_run).strip() != "infinity", "the next run to be due")

        node.run(f"echo broken >{FILE}")
        assert "is broken" in site.asked("node hardware n1")["unknown"][0]
        node.run("systemctl start novacron-hardware")
        assert site.asked("node hardware n1")["as_of"]

        # The role's other root unit, on a process that waits like a deadlocked child of libvirtd.
        node.run("cp -L /usr/bin/python3 /opt/libvirtd")
        node.run(f"systemd-run --unit deadlocked /opt/libvirtd -c '{DEADLOCK}'")
        status = "systemctl show -P ExecMainStatus deadlocked"
        wait_until(lambda: node.run(status).strip() == "9", "the start guard", limit_s=60)
        assert "killed process" in node.run("journalctl -u novacron-start-guard")
