"""The role installs the hardware timer, and the confined agent reads what its unit writes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.site import Site
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

FILE = "/run/novacron-hardware/smart.jsonl"
DISK = "/var/lib/libvirt/images/disk"
# More connections than systemd's default trigger limit admits, and then a proper client.
BURST = f"""
import json, os, socket
def connect():
    unit = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    unit.connect("/run/novacron-files.sock")
    return unit
for _ in range(210):
    connect().close()
unit = connect()
unit.send(json.dumps(dict(verb="write", path="{DISK}")).encode())
os.write(socket.recv_fds(unit, 999, 1)[1][0], b"data")
unit.send(json.dumps(dict(verb="flush", path="{DISK}")).encode())
assert not json.loads(unit.recv(999))
"""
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

        assert site.play("site", "--check").checked().changed == {"n1": 0}
        check_files_unit(node)

        assert not site.asked("node show n1")["inventory"].get("needs_reboot")
        node.run("/etc/kernel/postinst.d/novacron-reboot-required")
        wait_until(
            lambda: site.asked("node show n1")["inventory"].get("needs_reboot"),
            "the agent to see the file from its sandbox",
        )

        # The role's last root unit, on a process that waits like a deadlocked child of libvirtd.
        node.run("cp -L /usr/bin/python3 /opt/libvirtd")
        node.run(f"systemd-run --unit deadlocked /opt/libvirtd -c '{DEADLOCK}'")
        status = "systemctl show -P ExecMainStatus deadlocked"
        wait_until(lambda: node.run(status).strip() == "9", "the start guard", limit_s=60)
        assert "killed process" in node.run("journalctl -u novacron-start-guard")


def check_files_unit(node: FullNode) -> None:
    doctor = "/opt/novacron/current/agent/bin/novacron-agent doctor"
    assert "novacron-files.socket serves all pools" in node.attempt(doctor).stdout
    node.run("systemd-analyze verify novacron-files.socket novacron-files@1.service")
    node.run(f"install -m 600 -o libvirt-qemu /dev/null {DISK}")
    node.run(f"runuser -u novacron-agent -- python3 -c '{BURST}'")
    assert node.run("systemctl is-active novacron-files.socket").strip() == "active"
    node.run("systemctl stop novacron-files.socket")
    assert "/run/novacron-files.sock is missing" in node.attempt(doctor).stdout
