"""Real cells that change their release, and have a record of every kind of the previous one.

Berlin is a hub with two simulated nodes and a vault, Rome its member, and Oslo has only offered to
join. Their peers are real servers on the loopback: a cloud, a directory, and an import source.
"""

from __future__ import annotations

import asyncio
import json
import os
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import httpx
from msgspec.structs import replace

from agent.simulated.fabric import SimulatedFabric
from controlplane.store import keys
from controlplane.store.port import CommitGuard, Committed, Put
from shared.derived.states import OPERATION_ENDS
from shared.parts.ovn import OvnFacts
from shared.runtime.clock import SystemClock
from shared.runtime.codec import pack
from shared.version import VERSION
from tests import previous_release
from tests.integration.feature_samples import CONTAINER, OBJECTS
from tests.integration.joining_node import JoiningNode
from tests.integration.replica_api import BASE, Api, new_vm, until
from tests.integration.replica_process import Settings, free_ports
from tests.integration.simulated_agent import WitnessNode
from tests.integration.store_release import IMAGE, UPLINK
from tests.integration.world import LONG_LEASE, World, new_world
from tests.outbound.webhook_receiver import TAKEN, Receiver, Request, answer
from tests.outbound.webhook_tls import Certificates
from tests.sign_on import slapd
from tests.sign_on.own_provider import CLIENT_ID, OwnProvider
from tests.sim.previous import load
from tests.vault.disks import make_disk
from tests.vault.played_proxmox import PlayedProxmox
from tests.vault.saving import DISK_MIB
from tests.vault.source_host import source_host
from tests.vault.vault_process import START_LIMIT_S, start_vault
from tests.worlds.agent.hardware_files import HardwareFiles, sata
from tests.worlds.contract.clouds.site import Site
from tests.worlds.features.certificates import HOST, Issued
from tests.worlds.integration import plain_objects
from tests.worlds.integration.federation import is_current
from tests.worlds.integration.plain_objects import NO_VM, PASSWORD, plain_requests, replaced
from tests.worlds.integration.previous_agent import previous_agent
from tests.worlds.integration.vault_join import command

PRESENT = {"PATH": os.environ["PATH"]}
# These guests run from the first round to the last.
GUESTS = ("web", "locked")
# A well-formed CephX key whose secret is all zeros. Only simulated nodes get it.
_CEPH_KEY = "AQAAAAAAAAAAABAAAAAAAAAAAAAAAAAAAAAAAA=="


def version_of(environment: dict[str, str]) -> str:
    return VERSION if environment is PRESENT else previous_release.VERSION


class Cells:
    """Starts with the previous release. Everything ends with ``stack``."""

    def __init__(self, stack: AsyncExitStack, place: Path, cloud: Site) -> None:
        self.worlds: dict[str, World] = {}
        self.previous = previous_release.environment(previous_release.unpack(place))
        self._stack, self._place, self._cloud = stack, place, cloud
        self._agents, self._vault = AsyncExitStack(), AsyncExitStack()
        self._vault_port, self._closed_port = free_ports(2)
        self._hardware = HardwareFiles(place / "hardware")
        self._bad_sectors = 1
        self._receiver = Receiver(self._answer)
        # What a round has made for the next one, by its purpose.
        self._left: dict[str, Any] = {}
        fabric = SimulatedFabric()
        self.nodes = WitnessNode("n1", fabric), WitnessNode("n2", fabric)
        for number, node in enumerate(self.nodes, 1):
            address = f"192.0.2.{number}"
            ovn = OvnFacts(release="23.03.1", address=address, mtu=1442, uplinks=(UPLINK,))
            node.facts = replace(node.facts, ovn=ovn)
        self.nodes[1].read_hardware = partial(asyncio.to_thread, self._hardware.read)

    @property
    def hub(self) -> World:
        return self.worlds["berlin"]

    async def start(self) -> None:
        stack, tls = self._stack, Certificates(self._place)
        self._ca = tls.ca
        await stack.enter_async_context(self._receiver.listening(tls=tls.valid))
        self._url = f"https://{self._receiver.origin}"
        self._provider = OwnProvider(SystemClock(), self._url)
        hosts = [self._receiver.origin, f"127.0.0.1:{self._closed_port}"]
        peers: Settings = {
            "alerts": {"hosts": hosts, "ca": str(tls.ca)},
            "clouds": {"hosts": [self._cloud.proxy.host], "allow_http": True},
            "ovn": dict(zip(("nodes_port", "copy_port"), free_ports(2), strict=True)),
        }
        for name, settings in (("berlin", peers), ("rome", {}), ("oslo", {})):
            world = new_world(LONG_LEASE | settings, environment=self.previous)
            self.worlds[name] = await stack.enter_async_context(world)
        self.hub.nodes.extend(self.nodes)
        await stack.enter_async_context(self._vault)
        await stack.enter_async_context(self._agents)
        await self._join_vault()
        await self.start_agents(self.previous)

    async def stop_agents(self) -> None:
        await self._agents.aclose()

    async def start_agents(self, environment: dict[str, str]) -> None:
        """Start the vault, too. Each time, a disk has more bad sectors, which is an alert."""
        self._bad_sectors *= 10
        self._hardware.disks(sata("SATA1", reallocated=self._bad_sectors))
        await self._vault.aclose()
        await self._vault.enter_async_context(self._running_vault(environment))
        for node in self.nodes:
            if environment is PRESENT:
                await self._agents.enter_async_context(self.hub.agent(node, telemetry=False))
            else:
                await self._agents.enter_async_context(previous_agent(self.hub, node))

        async def have_connected() -> bool:
            nodes = (await self.send("GET", "/nodes"))["items"]
            versions = {node["inventory"]["versions"]["agent"] for node in nodes}
            return versions == {version_of(environment)}

        await until(have_connected, "the agents' versions")

    async def send(self, method: str, path: str, body: Any = None, cell: str = "berlin") -> Any:
        """Return the answer to a request that succeeds, once its operation has ended, too.

        Like the CLI, this repeats a request that a busy machine has not finished in time.
        """
        send = partial(self.worlds[cell].api.send, method, BASE + path, body)
        key = {b"Idempotency-Key": uuid.uuid4().hex.encode()}

        async def is_answered() -> httpx.Response | None:
            reply = await send(headers=key)
            return None if reply.status_code == 503 else reply

        reply = await until(is_answered, f"an answer to {method} {path}")
        assert reply.is_success, (cell, method, path, reply.text)
        found = reply.json() if reply.content else None
        if reply.status_code == 202 and path != "/images":
            await self.succeeds(found["id"])
        return found

    async def succeeds(self, operation: str) -> None:
        async def has_ended() -> Any:
            found = await self.send("GET", f"/operations/{operation}")
            return found if found["state"] in OPERATION_ENDS else None

        end = await until(has_ended, f"the end of {operation}")
        assert end["state"] == "succeeded", end

    async def play(self, number: int) -> None:
        """Create all objects in round 0. In a later one, change an object of each kind."""
        for request in plain_requests(number):
            await self.send(*request)
        if number == 0:
            await self._create_networks_and_vms()
            await self.stop_agents()
            await self.start_agents(self.previous)
            await self._create_import()
            await self._create_cloud_vm()
            await self._create_providers()
            await self._federate()
        for request in self._requests(number):
            await self.send(*request)
        await self._change_logins(number)
        await self._change_machines(number)
        await self._change_federation(number)

        async def has_alert() -> bool:
            return "hardware_worn" in str(await self.send("GET", "/alerts"))

        await until(has_alert, "an alert")

    def _requests(self, number: int) -> Iterator[plain_objects.Request]:
        text, is_odd = f"round {number}", number % 2 == 1
        prices = {"first_month": "2998-01", "currency": "EUR", "vcpu_hour": "0.02"}
        target = {"vault": "v1", "url": str(self._place / f"target-{number}")}
        name, seed = f"round-{number}", {"user_data": "#cloud-config\n"}
        if number:
            # Its standby, seed, TPM and saved firmware go with it.
            yield "DELETE", f"/vms/round-{number - 1}", None
        yield "POST", "/vms", new_vm(name, hardware={"tpm": True}) | {"cloud_init": seed}
        yield "POST", f"/vms/{name}/snapshots", {"name": "first"}
        yield "POST", "/standbys", {"name": name, "vm": name}
        for kind, body in {
            "networks": {"overlay": True},
            "price-lists": prices,
            "backup-targets": target,
            "alert-routes": {"webhook": f"{self._url}/alerts", "form": "chat"},
            "webhooks": {"url": f"{self._url}/more", "cluster": True},
            "event-sinks": {"url": f"syslog://127.0.0.1:{self._closed_port}"},
        }.items():
            yield from replaced(kind, body, number)
        for path, patch in {
            "vms/web": {"description": text},
            "vms/far": {"description": text},
            "security-groups/web": {"description": text},
            "routers/inner": {"outside": "public" if is_odd else None},
            "floating-ips/203.0.113.22": {"vm": "web" if is_odd else None},
            "load-balancers/front": {"target_port": 8000 + number},
            "vm-groups/workers": {"times": {"notice_s": 1 + number}},
            "pools/ceph": {"ceph": {"monitors": ["localhost" if is_odd else "127.0.0.1"]}},
            "standbys/web": {"keep": 2 + number},
            "backup-plans/gold": {"description": text},
            "import-sources/old": {"networks": {"vmbr0": "lan", f"vmbr1{number}": "lan"}},
            "identity-providers/company": {"description": text},
            "clouds/amazon": {"limits": {"default": str(900 + number)}},
        }.items():
            yield "PATCH", f"/{path}", patch
        yield "POST", "/imports", {"source": "old", "vm": "100"}
        yield "POST", "/vms/locked/snapshots", {"name": f"round-{number}"}
        if number:
            yield "DELETE", f"/vms/locked/snapshots/round-{number - 1}", None
            yield "POST", "/vms/spare/actions/reset-tpm", {}
            yield "POST", "/webhooks/cmdb/actions/replay", {"dead_letters": True}
        yield "POST", "/vms/web/disks/root/actions/grow", {"size_gib": 2 + number}
        yield "POST", "/nodes/n1/actions/taint", {"key": f"k{number}", "effect": "avoid"}
        yield "PUT", "/shares/image/tiny", {"tenants": ["shop", f"round-{number}"]}
        yield "PUT", "/me/preferences", {"theme": "light" if is_odd else "dark"}
        yield "PUT", "/cluster/certificate", Issued().body

    async def _create_networks_and_vms(self) -> None:
        post = partial(self.send, "POST")
        for path, body in OBJECTS:
            if path not in ("/schedules", "/admission-rules", "/event-rules"):
                await post(path, body)
        await post("/networks", {"name": "lan", "nat": True, "subnet": "10.77.1.0/24"})
        await post("/networks", {"name": "app", "overlay": True, "router": "edge"})
        await post("/routers", {"name": "inner"})
        await post("/floating-ips", {"network": "public", "address": "203.0.113.22"})
        ceph = {"monitors": ["127.0.0.1"], "pool": "vms"}
        await post("/pools", {"name": "ceph", "ceph": ceph, "key": _CEPH_KEY})
        await post("/webhooks", {"name": "cmdb", "url": f"{self._url}/events", "cluster": True})
        for name, content in (("tiny", IMAGE), ("shop", CONTAINER.archive())):
            await post("/images", {"name": name})
            reply = await self.hub.api._client.put(f"{BASE}/images/{name}/content", content=content)
            await self.succeeds(reply.raise_for_status().json()["id"])
        disks = [{"name": "root", "size_gib": 1, "source": {"image": "tiny"}}]
        await post("/vms", new_vm("web", nics=[{"network": "app"}], disks=disks))
        for name in ("locked", "spare"):
            await post("/vms", new_vm(name, nics=[{"network": "lan"}], hardware={"tpm": True}))
        await post("/vms/spare/actions/stop")
        await post("/standbys", {"name": "web", "vm": "web"})
        await post("/templates", {"name": "worker", "spec": new_vm("")["spec"]})
        await post("/vm-groups", {"name": "workers", "template": "worker", "count": 1})
        await self.send("PATCH", "/cluster/settings", {"proxy": {"public_url": f"https://{HOST}"}})

    async def _create_import(self) -> None:
        post, place = partial(self.send, "POST"), self._place
        target = {"name": "nightly", "vault": "v1", "url": str(place / "target")}
        await post("/backup-targets", target)
        await post("/backup-plans", {"name": "gold", "labels": NO_VM, "targets": ["nightly"]})
        proxmox = PlayedProxmox(place)
        host = self._stack.enter_context(source_host(place, proxmox.environment))
        proxmox.install(host.programs)
        proxmox.add_vm(100, "shop", {"scsi0": make_disk(place / "shop.qcow2", DISK_MIB)})
        url = host.url("proxmox")
        probed = await post("/import-sources/actions/probe", {"url": url})
        host.authorized_keys.write_text(f"{probed['authorized_line']}\n")
        source = {"name": "old", "url": url, "host_key": probed["host_key"], "target": "nightly"}
        await post("/import-sources", source)

    async def _create_cloud_vm(self) -> None:
        post, account, offer = partial(self.send, "POST"), self._cloud.account, self._cloud.offer
        login = {"url": account.url, "key": account.key, "endpoint": account.endpoint}
        await post("/clouds", {"name": "amazon", **login})
        await post("/flavors", {"name": "small", "vcpus": 1, "memory_mib": 2048, "root_gib": 20})
        maps = {
            "limits": {"default": "100"},
            "images": {"tiny": offer.image},
            "flavors": {"small": offer.type},
            "networks": {"lan": f"{offer.nic.network}/{offer.nic.groups[0]}"},
        }
        await self.send("PATCH", "/clouds/amazon", maps)
        prices = {"flavor_hour": {offer.type: "0.02"}, "disk_gib_month": {"gp3": "0.1"}}
        valid = {"first_month": f"{datetime.now(UTC):%Y-%m}", "backdate": True, "currency": "EUR"}
        await post("/price-lists", {"name": "amazon", "cloud": "amazon", **prices, **valid})
        disks = [{"name": "root", "source": {"image": "tiny"}}]
        spec = {"disks": disks, "nics": [{"network": "lan"}]}
        await post("/vms", {"name": "far", "cloud": "amazon", "flavor": "small", "spec": spec})

    async def _create_providers(self) -> None:
        post = partial(self.send, "POST", "/identity-providers")
        (directory := self._place / "slapd").mkdir()
        server = self._stack.enter_context(slapd.running_slapd(directory))
        people = {"base": slapd.BASE, "person": slapd.PERSON}
        await post({"name": "office", "ldap": [server.ldaps], "ca": server.ca, **people})
        issuer = {"issuer": self._url, "client_id": CLIENT_ID, "ca": self._ca.read_text()}
        await post({"name": "company", **issuer})
        await self.send("PATCH", "/cluster/settings", {"sign_on": {"wrong_passwords": 10}})

    async def _federate(self) -> None:
        offer = await self.send("POST", "/federation/join-tokens", {"same": ["default"]}, "rome")
        joining = {"name": "rome", "token": offer["token"], "hub_name": "berlin"}
        await self.send("POST", "/cells", joining)
        await self.send("POST", "/users/ada/actions/grant", {"role": "viewer", "cell": "rome"})

    async def _change_federation(self, number: int) -> None:
        await self.send("POST", "/federation/join-tokens", {}, "oslo")
        await self.send("PATCH", "/cells/rome", {"labels": {"round": str(number)}})
        await is_current(self.hub.api, "rome")

    async def _change_logins(self, number: int) -> None:
        """Use the session, the link and the idempotency key of the last round."""
        post, hub = partial(self.send, "POST"), self.hub
        async with Api(hub.replica.api_url, hub.cell, None) as stranger:
            log_in = partial(stranger.send, "POST", f"{BASE}/sessions")
            if number:
                renewal = {"refresh_token": self._left["session"]}
                reply = await stranger.send("POST", f"{BASE}/sessions/actions/renew", renewal)
                assert reply.is_success, reply.text
                page = {b"X-Novacron-Console": b"1", b"Origin": hub.replica.api_url.encode()}
                reply = await log_in({"link": self._left["link"], "browser": True}, headers=page)
                assert reply.is_success, reply.text
            reply = await log_in({"user": "ada", "password": PASSWORD})
            self._left["session"] = reply.json()["refresh_token"]
            reply = await log_in({"provider": "office", "user": "bob", "password": "wrong"})
            assert reply.status_code == 401, reply.text
            form = {"logout_token": self._provider.log_out_token(sub=f"sub-{number}")}
            path = f"{BASE}/identity-providers/company/back-channel-logout"
            (await stranger._client.post(path, data=form)).raise_for_status()
        self._left["link"] = (await post("/login-links", {}))["url"].rpartition("=")[2]
        once = {b"Idempotency-Key": b"same-in-every-round"}
        reply = await hub.api.send("POST", f"{BASE}/users", {"name": "once"}, headers=once)
        assert reply.is_success, reply.text
        assert ("Idempotency-Replayed" in reply.headers) == bool(number)

    async def _change_machines(self, number: int) -> None:
        """Let a node join, revoke the last one, and dismiss a recommendation again."""
        post, hub = partial(self.send, "POST"), self.hub
        if number:
            await post(f"/admissions/new-{number - 1}/actions/revoke", {})
            await self.send("DELETE", f"/join-tokens/{self._left['token']}")
            volume = (await self.send("GET", "/volumes/orders"))["id"].partition("-")[2]
            reason = {"reason": f"round {number}"}
            await post(f"/recommendations/unattached-{volume}/actions/dismiss", reason)
        self._left["token"] = (await post("/join-tokens", {}))["id"]
        name = f"new-{number}"
        node = JoiningNode(self._place / name, name, hub.replica.agents_address)
        token = (await post("/join-tokens", {"nodes": [name]}))["token"]
        status, output = await node.join(token, [hub.replica.api_url])
        assert status == 0, output

    async def aged_records(self) -> list[Any]:
        """Return records that take days to arise, made with the previous release's classes."""
        webhooks, advice = load("shared.records.webhooks"), load("shared.records.recommendations")
        now = datetime.now(UTC)
        volume = await self.send("GET", "/volumes/orders")
        webhook = await self.send("GET", "/webhooks/cmdb")
        event = (await self.send("GET", "/events"))["items"][0]
        letter = webhooks.FailedDelivery(seq=event["seq"], at=now, tries=10, why="no", status=400)
        kinds = {"unattached": advice.Dismissal(at=now, by="ada")}
        return [
            webhooks.Backlog(id=webhook["id"], retries=(letter,)),
            webhooks.DeadLetters(id=webhook["id"], letters=(letter,)),
            advice.Dismissals(id=volume["id"], tenant="default", kinds=kinds),
        ]

    async def store(self, records: list[Any]) -> None:
        """Write records of the previous release, while the hub's replica is stopped."""
        store, key_of = self.hub.store(), load("controlplane.store.keys").record_key
        try:
            lease = await store.grant_lease(60)
            term = (await store.campaign(b"", lease)).leader.create_revision
            mark = await store.get(keys.COMMIT_MARKER)
            assert mark is not None
            puts = [Put(key_of(record), pack(record)) for record in records]
            done = await store.commit(CommitGuard(term, mark.mod_revision), puts)
            assert isinstance(done, Committed)
            await store.revoke_lease(lease)
        finally:
            await store.close()

    def _answer(self, request: Request) -> bytes:
        """Answer as an identity provider, or as a webhook's receiver."""
        if request.path == "/keys":
            return answer(200, body=self._provider.key_set().encode())
        if request.path.startswith("/.well-known/"):
            return answer(200, body=json.dumps(self._provider.document).encode())
        return TAKEN

    async def _join_vault(self) -> None:
        config = self._place / "vault.toml"
        config.write_text(
            f'name = "v1"\naddress = "127.0.0.1"\nlisten = "127.0.0.1:{self._vault_port}"\n'
            f'state_dir = "{self._place / "vault"}"\n'
        )
        token = (await self.send("POST", "/join-tokens", {"vault": "v1"}))["token"]
        words = ("join", "--token-file", "-", "--endpoint", self.hub.replica.api_url)
        status, output = await command(config, *words, given=token, environment=self.previous)
        assert status == 0, output

    @asynccontextmanager
    async def _running_vault(self, environment: dict[str, str]) -> AsyncIterator[None]:
        config = self._place / "vault.toml"
        process = start_vault(config, self._vault_port, environment=environment)
        try:
            yield
        finally:
            process.terminate()
            process.wait(START_LIMIT_S)
