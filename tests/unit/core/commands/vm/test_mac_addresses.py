"""MAC addresses of NICs: taken as people write them, kept in one form."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.commands.upgrade import HARDWARE_LEVEL
from shared.model import NicSpec
from shared.runtime.codec import pack, unpack
from tests.worlds.api.world import World, new_vm
from tests.worlds.commands.upgrade import of_level

PROXMOX = "bc:24:11:63:9d:58"


def nics(*macs: str) -> list[dict[str, Any]]:
    return [{"network": "lan", "mac": mac} for mac in macs]


@pytest.mark.parametrize(
    "text",
    [
        PROXMOX,
        PROXMOX.upper(),
        "BC-24-11-63-9D-58",
        "bc24.1163.9d58",
        "BC2411639D58",
        "bc2411-639d58",
    ],
)
async def test_each_spelling_of_a_mac_is_the_same(text: str) -> None:
    world = World()
    world.join("n1")
    async with world.client() as client:
        body = new_vm(nics=nics(text))
        assert (await client.post("/api/v1/vms", json=body)).status_code == 202
        made = (await client.get("/api/v1/vms/web-1")).json()
        assert made["spec"]["nics"][0]["mac"] == PROXMOX
        again = new_vm(nics=nics(PROXMOX, "00:50:56:00:00:01")) | {"name": "web-2"}
        refused = (await client.post("/api/v1/vms", json=again)).json()
        assert [fault["pointer"] for fault in refused["errors"]] == ["/spec/nics/0/mac"]


async def test_invalid_mac_address_is_refused_with_the_reason() -> None:
    world = World()
    world.join("n1")
    async with world.client() as client:
        body = new_vm(nics=nics("01:00:5E:00:00:01", "00-00-00-00-00-00", "ffff.ffff.ffff"))
        refused = (await client.post("/api/v1/vms", json=body)).json()
        reasons = [fault["message"].split(":")[0] for fault in refused["errors"]]
        assert reasons == [
            "is a multicast address, because its first byte, 01, is odd",
            "is all zeros",
            "is the broadcast address",
        ]
        body = new_vm(nics=nics("52:54:00:12:34"))
        (fault,) = (await client.post("/api/v1/vms", json=body)).json()["errors"]
        assert fault["message"].startswith("must be a MAC address: six bytes")


async def test_mac_address_unknown_to_the_previous_release_waits_for_the_upgrade() -> None:
    world = of_level(HARDWARE_LEVEL - 1)
    world.join("n1")
    async with world.client() as client:
        for path, body in (
            ("vms", new_vm(nics=nics(PROXMOX))),
            ("templates", {"name": "a", "spec": {"nics": nics(PROXMOX)}}),
        ):
            refused = await client.post(f"/api/v1/{path}", json=body)
            assert refused.json()["code"] == "upgrade_unfinished"
        # In another spelling, one that it reads is kept as it reads it.
        body = new_vm(nics=nics("52-54-00-AA-BB-CC"))
        assert (await client.post("/api/v1/vms", json=body)).status_code == 202
    (vm,) = world.state.vms.values()
    assert vm.record.spec.nics[0].mac == "52:54:00:aa:bb:cc"


def test_a_record_comes_back_as_it_was() -> None:
    nic = NicSpec(network="lan", mac=PROXMOX.upper())
    assert unpack(pack(nic), NicSpec) == nic == NicSpec(network="lan", mac=PROXMOX)
