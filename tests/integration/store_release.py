"""Makes the sample of what this release stores: ``python -m tests.integration.store_release DIR``.

A real cluster with two simulated nodes, a real vault, and one object of each kind. It needs root,
for libvirtd, Ceph and the sshd of an import source.
"""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
import sys
import tempfile
import zipfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace

from agent.simulated.fabric import SimulatedFabric
from controlplane.services.schemas.views import OperationView
from controlplane.store.audit_archive import AuditArchive
from controlplane.store.history import History
from controlplane.store.history_filter import EntryFilter, EntryType, Owners
from shared.messages.vault import Accepted, KeepFile, MakeTarget, OfferDisks, Stage, TargetMade
from shared.parts.ovn import OvnFacts, UplinkFacts
from shared.records.history_entries import AuditRecord
from shared.runtime.executor import inline
from shared.version import VERSION
from tests.contract.disks.node_sample import store_node
from tests.contract.disks.standby_sample import store_standby
from tests.integration.feature_samples import records_of, store_every_kind, use_features
from tests.integration.file_samples import store_files
from tests.integration.replica_api import BASE, Api, until
from tests.integration.replica_process import Settings, free_ports
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import LONG_LEASE, World, new_world
from tests.stored_releases import PEER_ADDRESS, RECEIVER_PORT, VAULT_PORT, refusing
from tests.vault.disks import make_disk, write
from tests.vault.played_proxmox import PlayedProxmox
from tests.vault.saving import DISK_MIB, TARGET, VM, order, save
from tests.vault.source_host import source_host
from tests.vault.vault_process import START_LIMIT_S, running_vault, start_vault
from tests.worlds.agent.hardware_files import HardwareFiles, sata
from tests.worlds.agent.relay_world import Certificates
from tests.worlds.contract.clouds.moto_site import moto_site
from tests.worlds.contract.clouds.site import Site
from tests.worlds.integration.ledger_files import backdate, files_of
from tests.worlds.integration.terraform import command_of
from tests.worlds.integration.vault_join import command
from vault.engine import unfinished
from vault.source_files import KnownVm, SourceFiles

PASSWORD = "a sample of a password"
RECEIVER = f"https://{PEER_ADDRESS}:{RECEIVER_PORT}"
UPLINK = UplinkFacts(name="wan", bridge="br0", mtu=1500)
LIBRARY = (
    ("/networks", {"name": "lan", "nat": True, "subnet": "10.77.1.0/24"}),
    ("/flavors", {"name": "small", "vcpus": 1, "memory_mib": 64, "root_gib": 1}),
    ("/templates", {"name": "web", "flavor": "small"}),
    ("/volumes", {"name": "orders", "size_gib": 1}),
    ("/images", {"name": "empty"}),
    ("/tenants", {"name": "shop", "quota": {"vms": 5}}),
    ("/users", {"name": "ada", "password": PASSWORD}),
    ("/service-accounts", {"name": "ci"}),
    ("/placement-rules", {"name": "small", "expression": "vm.spec.vcpus < 9", "message": "no"}),
    ("/join-tokens", {"nodes": ["n9"]}),
    ("/silences", {"match": {"rule": "node_silent"}, "lifetime_s": 3600, "comment": "work"}),
    ("/networks", {"name": "app", "overlay": True}),
    (
        "/price-lists",
        {"name": "later", "first_month": "2998-01", "currency": "EUR", "vcpu_hour": "0.02"},
    ),
    ("/identity-providers", {"name": "company", "issuer": RECEIVER, "client_id": "novacron"}),
    ("/alert-routes", {"name": "chat", "webhook": f"{RECEIVER}/alerts", "form": "chat"}),
    ("/webhooks", {"name": "cmdb", "url": f"{RECEIVER}/events", "cluster": True}),
    ("/event-sinks", {"name": "logs", "url": f"syslog://{PEER_ADDRESS}:{RECEIVER_PORT}"}),
    ("/login-links", {}),
)
# Less than one segment.
IMAGE = bytes(range(256)) * 256
OFFER = OfferDisks(target=TARGET, vm=VM, backup="backup-2", work="restore-1", disks=("vda",))
KNOWN_VM = KnownVm(key="100", decided=(1, 42), stamp="a stamp")
UNFINISHED = unfinished.Unfinished(url="/srv/backups", vm="vm-2")


async def store(directory: Path, cloud: Site) -> None:
    """Fill a directory with all that a cell of this release has stored."""
    clouds: Settings = {"clouds": {"hosts": [cloud.proxy.host], "allow_http": True}}
    async with new_world(LONG_LEASE | replica_settings() | clouds) as world:
        await _close_days(world)
        await _use(world, cloud, directory)
        answer = await world.api.send("GET", f"{BASE}/cluster/backup")
        (directory / "cell.backup").write_bytes(answer.content)
        (directory / "etcd.msgpack").write_bytes(await records_of(world))
        shutil.copytree(world.cell.directory / "agents" / "n1", directory / "agent")
        shutil.copytree(world.cell.files.root, directory / "cell")
        world.replica.terminate()
        for folder in ("ledger", "images"):
            shutil.copytree(world.replica.data_dir / folder, directory / folder)
        (directory / "ovn").mkdir()
        shutil.copy(world.replica.data_dir / "ovn" / "south.db", directory / "ovn")
        for name in ("history.sqlite", "cells.sqlite"):
            with (
                closing(sqlite3.connect(world.replica.data_dir / name)) as found,
                closing(sqlite3.connect(directory / name)) as copy,
            ):
                found.backup(copy)  # also what is still in its log
    await _archive(directory)


def replica_settings() -> Settings:
    """Return settings that allow the samples' receiver, with free ports for OVN's databases."""
    return {
        "alerts": {"hosts": [f"{PEER_ADDRESS}:{RECEIVER_PORT}"]},
        "ovn": dict(zip(("nodes_port", "copy_port"), free_ports(2), strict=True)),
    }


async def _post(api: Api, path: str, body: object, method: str = "POST") -> Any:
    answer = await api.send(method, BASE + path, body)
    assert answer.is_success, (path, answer.text)
    return answer.json()


async def _close_days(world: World) -> None:
    await backdate(world, days=3)

    async def are_closed() -> bool:
        return len(files_of(world.replica)) >= 2

    await until(are_closed, "closed days of the ledger")


async def _use(world: World, cloud: Site, directory: Path) -> None:
    """Leave two VMs, one of them stopped and one with a snapshot, and the history of a third."""
    api = world.api
    public = Ed25519PrivateKey.generate().public_key()
    text = public.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    key = {"name": "ops", "public_key": text}
    (await api.send("POST", f"{BASE}/ssh-keys", key)).raise_for_status()
    fabric = SimulatedFabric()
    nodes = WitnessNode("n1", fabric), WitnessNode("n2", fabric)
    for number, node in enumerate(nodes, 1):
        ovn = OvnFacts(release="23.03.1", address=f"192.0.2.{number}", mtu=1442, uplinks=(UPLINK,))
        node.facts = replace(node.facts, ovn=ovn)
    hardware = HardwareFiles(world.cell.directory / "hardware")
    hardware.disks(sata("SATA1", reallocated=8))
    nodes[1].read_hardware = partial(asyncio.to_thread, hardware.read)
    async with world.agent(nodes[0]), world.agent(nodes[1]):
        for path, body in LIBRARY:
            await _post(api, path, body)
        grant = {"tenant": "shop", "role": "operator"}
        (await api.send("POST", f"{BASE}/users/ada/actions/grant", grant)).raise_for_status()
        login = {"user": "ada", "password": PASSWORD}
        (await api.send("POST", f"{BASE}/sessions", login)).raise_for_status()
        await _post(api, "/images", {"name": "tiny"})
        await api.done(await api.upload("tiny", IMAGE))
        disks = [{"name": "root", "size_gib": 1, "source": {"image": "tiny"}}]
        for name in ("web-1", "web-2", "gone"):
            await api.done(await api.create(name, nics=[{"network": "lan"}], disks=disks))
        await api.done(await api.act("web-2", "stop"))
        await api.done(await api.delete("gone"))
        snapshot = await api.write("POST", "/vms/web-1/snapshots", {"name": "before"})
        await api.done(snapshot)
        attach = await api.write("POST", "/volumes/orders/actions/attach", {"vm": "web-2"})
        await api.done(attach)
        await _post(api, "/me/preferences", {"theme": "dark"}, "PUT")
        await _post(api, "/shares/image/tiny", {"tenants": ["shop"]}, "PUT")
        await _replicate(api)
        with tempfile.TemporaryDirectory(prefix="ncv") as name:
            async with _joined_vault(world, Path(name)):
                await _import(api, Path(name))
        await use_features(world, cloud.account, directory)


async def _replicate(api: Api) -> None:
    await _post(api, "/standbys", {"name": "web", "vm": "web-1"})

    async def has_copy() -> bool:
        answer = await api.send("GET", f"{BASE}/vms/web-1/standby")
        return bool(answer.json()["copies"])

    await until(has_copy, "a standby copy")


@asynccontextmanager
async def _joined_vault(world: World, place: Path) -> AsyncIterator[None]:
    config = place / "vault.toml"
    config.write_text(
        f'name = "v1"\naddress = "{PEER_ADDRESS}"\nlisten = "{PEER_ADDRESS}:{VAULT_PORT}"\n'
        f'state_dir = "{place / "state"}"\n'
    )
    token = (await _post(world.api, "/join-tokens", {"vault": "v1"}))["token"]
    words = ("join", "--token-file", "-", "--endpoint", world.replica.api_url)
    status, output = await command(config, *words, given=token)
    assert status == 0, output
    process = start_vault(config, VAULT_PORT, PEER_ADDRESS)
    try:
        yield
    finally:
        process.terminate()
        process.wait(START_LIMIT_S)


async def _import(api: Api, place: Path) -> None:
    """Make a backup target with a plan, and copy a VM of a Proxmox VE host into the target."""
    target = {"name": "nightly", "vault": "v1", "url": str(place / "target")}
    await _post(api, "/backup-targets", target)
    plan = {"name": "gold", "labels": {"tier": "gold"}, "targets": ["nightly"]}
    await _post(api, "/backup-plans", plan)
    proxmox = PlayedProxmox(place)
    with source_host(place, proxmox.environment) as host:
        proxmox.install(host.programs)
        proxmox.add_vm(100, "shop", {"scsi0": make_disk(place / "shop.qcow2", DISK_MIB)})
        url = host.url("proxmox")
        probed = await _post(api, "/import-sources/actions/probe", {"url": url})
        host.authorized_keys.write_text(f"{probed['authorized_line']}\n")
        source = {"name": "old", "url": url, "host_key": probed["host_key"]}
        await _post(api, "/import-sources", source | {"networks": {"vmbr0": "lan"}})
        await api.done(await api.post(OperationView, "/imports", {"source": "old", "vm": "100"}))


async def _archive(directory: Path) -> None:
    """Move the audit records to files, as a replica does after 30 days."""
    archive = AuditArchive(directory / "audit")
    history = History(directory / "history.sqlite", inline)
    everything = EntryFilter(type=EntryType.AUDIT, owners=Owners(None, cell=True), limit=1000)
    records = [each for each in await history.entries(everything) if isinstance(each, AuditRecord)]
    await history.close()
    archive.add(records)


def store_target(directory: Path) -> None:
    """Make a target with two backups of a disk, and the state of a vault that restores one."""
    with tempfile.TemporaryDirectory(prefix="ncv") as name:
        place = Path(name)
        with running_vault(place, Certificates(place)) as vault:
            made = vault.call(MakeTarget(target=TARGET, url=str(place / "target")), TargetMade)
            disk = make_disk(place / "vda.qcow2", DISK_MIB)
            write(disk, (1, 0, 64))
            save(vault, order("backup-1", "vda"), disk)
            write(disk, (2, 64, 64))
            save(vault, order("backup-2", "vda"), disk)
            vault.call(KeepFile(target=TARGET, kind="cell", name="records", data=b"all"), Accepted)
            vault.until(OFFER, Stage.WAITING)
        for folder in ("targets", "works"):
            shutil.copytree(vault.state_dir / folder, directory / "vault" / folder)
        shutil.copy(vault.state_dir / "holder", directory / "vault")
        SourceFiles(directory / "vault" / "sources").put("source-1", KNOWN_VM)
        (directory / "vault" / "borg").mkdir()
        unfinished.mark(directory / "vault" / "borg", UNFINISHED)
        # The reserve only takes room.
        ignored = shutil.ignore_patterns(".novacron-reserve")
        shutil.copytree(place / "target", directory / "target", ignore=ignored)
        (directory / "target.passphrase").write_text(f"{made.passphrase}\n")


def main(folder: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        command_of("terraform")  # downloads it, which is impossible beside moto
        with moto_site() as cloud, refusing(RECEIVER_PORT):
            asyncio.run(store(directory, cloud))
            store_every_kind(directory / "terraform")
        asyncio.run(store_files(directory))
        asyncio.run(store_standby(directory / "standby"))
        asyncio.run(store_node(directory))
        store_target(directory)
        with zipfile.ZipFile(folder / f"{VERSION}.zip", "w", zipfile.ZIP_DEFLATED) as archive:
            for path in sorted(directory.rglob("*")):
                archive.write(path, path.relative_to(directory))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
