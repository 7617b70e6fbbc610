"""Gives the cluster of ``store_release`` the objects of networks, automation, clouds and cells."""

from __future__ import annotations

import asyncio
import json
import shutil
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import urlsplit

import msgspec

from controlplane.features.alerts.settings import AlertSettings
from controlplane.store import keys
from shared.parts.cloud_instance import Account
from standalone import simulated
from tests.integration.replica_api import new_vm, until
from tests.integration.world import World, new_world
from tests.source_tree import ROOT
from tests.stored_releases import MEMBER_PORT, PEER_ADDRESS, RECEIVER_PORT
from tests.worlds.core.container_images import Layout, entry
from tests.worlds.features.certificates import HOST, Issued
from tests.worlds.integration.federation import done, is_current
from tests.worlds.integration.tcp_relay import TcpRelay
from tests.worlds.integration.terraform import Terraform, environment, simulated_cluster

_PUBLIC = {"subnet": "203.0.113.0/24", "first": "203.0.113.10", "last": "203.0.113.99"}
_NO_VM = {"env": "none"}
OBJECTS = (
    ("/networks", {"name": "public", "uplink": "wan", "gateway": "203.0.113.1", **_PUBLIC}),
    ("/routers", {"name": "edge", "outside": "public"}),
    ("/floating-ips", {"network": "public", "address": "203.0.113.21"}),
    (
        "/load-balancers",
        {"name": "front", "floating_ip": "203.0.113.21", "port": 443, "selector": _NO_VM},
    ),
    ("/security-groups", {"name": "web", "allow": ["tcp:443"]}),
    ("/schedules", {"name": "office", "labels": _NO_VM, "shutdown": "19:00"}),
    ("/pools", {"name": "fast", "directory": "/tank/vms", "shared": True}),
    ("/admission-rules", {"name": "small", "expression": "vm.spec.vcpus < 9", "message": "no"}),
    ("/event-rules", {"name": "rescue", "on": ["vm.io_failed"], "action": "snapshot"}),
)
CONTAINER = Layout([entry("serve", b"a program")], Cmd=["/serve"], Volumes={"/data": {}})
_SPEC = new_vm("")["spec"]
# Terraform's configuration, by resource type; each resource is named "it".
DECLARED: dict[str, dict[str, Any]] = {
    "template": {"name": "worker", "spec": _SPEC},
    "vm_group": {"name": "workers", "template": "worker", "vm_group_count": 1},
    "vm": {"name": "declared", "labels": {"by": "terraform"}, "spec": _SPEC},
}


async def records_of(world: World) -> bytes:
    """Return etcd's committed keys with their values, packed."""
    client = world.store()
    records = [
        (item.key, item.value)
        async for listing in client.scan(keys.ROOT)
        for item in listing.items
        if keys.is_committed(item.key)
    ]
    await client.close()
    return msgspec.msgpack.encode(records)


async def use_features(world: World, cloud: Account, directory: Path) -> None:
    """Create the objects, and store the files of Terraform and of a member cell."""
    api = world.api
    for path, body in OBJECTS:
        await done(api, "POST", path, body)
    account = {"url": cloud.url, "key": cloud.key, "endpoint": cloud.endpoint}
    await done(api, "POST", "/clouds", {"name": "amazon", **account})
    await done(api, "POST", "/images", {"name": "shop"})
    await api.done(await api.upload("shop", CONTAINER.archive()))
    disks = [{"name": "root", "size_gib": 1}]
    await api.done(await api.create("locked", hardware={"tpm": True}, disks=disks))
    await api.done(await api.write("POST", "/vms/locked/snapshots", {"name": "before"}))
    await asyncio.to_thread(_apply_declared, world, directory / "terraform")
    await _join_member(world, directory)
    await done(api, "PATCH", "/cluster/settings", {"proxy": {"public_url": f"https://{HOST}"}})
    await done(api, "PUT", "/cluster/certificate", Issued(days=3650).body)


def _apply_declared(world: World, directory: Path) -> None:
    resources = {f"novacron_{kind}": {"it": dict(fields)} for kind, fields in DECLARED.items()}
    resources["novacron_vm_group"]["it"]["depends_on"] = ["novacron_template.it"]
    login = environment(world.cell.files.ca_file, world.cell.token, world.replica.api_url)
    _apply("main.tf.json", json.dumps({"resource": resources}), login, directory / "cluster.json")


def store_every_kind(directory: Path) -> None:
    """Store Terraform's state of an object of each kind, in a simulated cluster."""
    text = (ROOT / "tests/data/terraform/every_kind.tf").read_text()
    receiver = f"{PEER_ADDRESS}:{RECEIVER_PORT}"
    with (
        mock.patch.object(
            simulated, "AlertSettings", return_value=AlertSettings(hosts=(receiver,))
        ),
        simulated_cluster() as login,
    ):
        _apply(
            "main.tf", text, login | {"TF_VAR_receiver": receiver}, directory / "every-kind.json"
        )


def _apply(name: str, text: str, login: dict[str, str], state: Path) -> None:
    with tempfile.TemporaryDirectory() as home:
        terraform = Terraform("terraform", Path(home), login)
        (terraform.directory / name).write_text(text)
        terraform.apply()
        state.parent.mkdir(exist_ok=True)
        shutil.copy(terraform.directory / "terraform.tfstate", state)


async def _join_member(hub: World, archive: Path) -> None:
    """Join a cell with one VM, and store its records from before and after that."""
    (directory := archive / "member").mkdir()
    async with (
        new_world() as member,
        TcpRelay(urlsplit(member.replica.api_url).port, at=(PEER_ADDRESS, MEMBER_PORT)) as relay,
    ):
        await member.api.create("far")
        order = {"same": ["default"], "endpoints": [relay.url]}
        token = (await done(member.api, "POST", "/federation/join-tokens", order))["token"]
        (directory / "invited.msgpack").write_bytes(await records_of(member))
        await done(
            hub.api, "POST", "/cells", {"name": "rome", "token": token, "hub_name": "berlin"}
        )
        await done(hub.api, "POST", "/users/ada/actions/grant", {"role": "viewer", "cell": "rome"})
        await is_current(hub.api, "rome")

        async def is_indexed() -> bool:
            if not (index := hub.replica.data_dir / "cells.sqlite").exists():
                return False
            with closing(sqlite3.connect(index)) as rows, suppress(sqlite3.OperationalError):
                return bool(rows.execute("SELECT 1 FROM object WHERE name = 'far'").fetchone())
            return False

        await until(is_indexed, "the member's VM in the hub's index")
        (directory / "etcd.msgpack").write_bytes(await records_of(member))
        shutil.copytree(member.cell.files.root, directory / "cell")
