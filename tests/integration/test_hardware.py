"""Lets QEMU's NVMe disk fail under real smartctl, and follows that through a cluster."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from agent.hardware.reader import SMART_FILE
from standalone.simulated_node import SimulatedNode
from tests.lab.guests.smart_guest import SmartGuest, smart_guest
from tests.worlds.agent.hardware_files import HardwareFiles
from tests.worlds.integration.declared import Team, simulated_cluster

# An alert whose figure has gone is cleared after three minutes.
CLEARS_WITHIN_S = 260


@pytest.mark.parametrize("awaits_clearing", [False, pytest.param(True, marks=pytest.mark.long)])
def test_failing_disk_alerts_and_is_avoided_until_accepted(
    tmp_path: Path, awaits_clearing: bool
) -> None:
    files = HardwareFiles(tmp_path / "n1")
    # The policy spread prefers n1, and only n1 has the memory for a large VM.
    nodes = (
        SimulatedNode(name="n1", cpus=64, memory_mib=2**18, read_hardware=files.read),
        SimulatedNode(name="n2"),
    )
    with simulated_cluster(nodes) as login:
        admin = Team(login, tmp_path)

        def read(guest: SmartGuest, warning: int) -> dict[str, tuple[str, str]]:
            guest.set_critical_warning(warning)
            files.write(SMART_FILE, guest.run_timer())
            parts = admin.get("/nodes/n1/hardware")["parts"]
            return {part["id"]: (part["health"], part["verdict"]) for part in parts}

        def place(name: str, memory: str = "1GiB") -> str:
            admin.run(
                "vm", "create", name, "--vcpus", 1, "--memory", memory, "--kernel", "tiny-kernel"
            )
            return admin.get(f"/vms/{name}")["status"]["node_name"]

        def await_failing(*parts: str) -> None:
            admin.until(lambda: admin.get("/nodes/n1")["failing_parts"] == list(parts))

        def alerts() -> list[str]:
            found = admin.get("/alerts")["items"]
            return [alert["summary"] for alert in found if alert["rule"].startswith("hardware")]

        with smart_guest(tmp_path, "NV1") as guest:
            healthy = {"NV1": ("ok", "passed"), "SATA1": ("ok", "passed")}
            assert read(guest, 0) == healthy | {"": ("unknown", "unknown")}
            assert read(guest, 0x02)["NV1"] == ("ok", "passed")  # only too hot
            assert place("before") == "n1"

            assert read(guest, 0x04)["NV1"] == ("failing", "failed")
            await_failing("NV1")
            admin.until(alerts)
            text = "The disk NV1 of n1 is failing: failed SMART health checks rose from 0 to 1"
            assert alerts() == [text]
            assert "novacron node drain n1" in admin.run("node", "hardware", "n1")
            assert (place("avoids"), place("large", "20GiB")) == ("n2", "n1")
            assert "hardware" in admin.run("vm", "explain", "avoids")
            assert admin.get("/vms/before")["status"]["node_name"] == "n1"

            admin.run("node", "accept-fault", "n1", "NV1")
            assert read(guest, 0x04)["NV1"] == ("accepted", "failed")
            assert admin.get("/audit-records?action=node.accept_fault")["items"]
            await_failing()
            deadline_s = time.monotonic() + CLEARS_WITHIN_S
            while awaits_clearing and alerts():
                assert time.monotonic() < deadline_s
                time.sleep(1)
            assert place("after") == "n1"

            assert read(guest, 0x0C)["NV1"] == ("failing", "failed")  # now also read-only
            await_failing("NV1")

        files.boot_id = "boot-2"
        with smart_guest(tmp_path, "NV2") as guest:
            parts = read(guest, 0)
        assert (parts["NV2"], "NV1" in parts) == (("ok", "passed"), False)
        await_failing()
