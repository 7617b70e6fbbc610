"""Two nodes that guests move between, in both worlds of the contract, with the same levers.

``hold_replies`` opens the window in which a guest runs on its new node while its old one does not
know that yet: whatever then breaks, breaks at the worst moment.
"""

from __future__ import annotations

import contextlib
import itertools
import signal
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Protocol

from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition, MigrationParameters
from agent.simulated.driver import simulated_facts
from agent.simulated.fabric import MigrationTimes, SimulatedFabric, SimulatedRelay
from agent.simulated.node import SimulatedNodeState
from controlplane.crypto import pki
from shared.derived.vm_properties import moves_by_file
from shared.journals.migration import MigrationStage
from shared.messages.protocol import MigrationOrder, MigrationRole
from shared.transport.tls import Identity, ProcessRole
from tests.contract.hypervisor_worlds import (
    FOREIGN_XML,
    LibvirtWorld,
    SimulatedWorld,
    World,
    ceph_driver,
    libvirt_driver,
    libvirt_settings,
)
from tests.contract.libvirt_process import PAIR_ADDRESSES, LibvirtProcess
from tests.contract.migration.byte_relay import ByteRelay

# Fast enough for a test, slow enough for what looks every 50 ms.
_TIMES = MigrationTimes(transfer_s=0.5, confirm_s=0.2, fetch_s=0.05)
_FOR_EVER_S = 3600.0
TRANSFER_ORDER = MigrationOrder(
    operation="op-1",
    role=MigrationRole.SOURCE,
    stage=MigrationStage.TRANSFER,
    generation=2,
    source_generation=1,
    boot_id="",
    peer="two",
)
TLS_CONF = 'migrate_tls_x509_cert_dir = "/etc/libvirt/pki"\nmigrate_tls_x509_verify = 1\n'


def give_certificates(node: LibvirtProcess, name: str, authority: pki.Authority) -> None:
    directory, key = node.root / "etc/libvirt/pki", pki.new_key()
    identity = Identity("abcdef", ProcessRole.QEMU, name)
    certificate = pki.issue(authority, identity, (), key.public_key(), datetime.now(UTC))
    directory.mkdir()
    (directory / "ca-cert.pem").write_bytes(authority.certificate_pem())
    for role in ("server", "client"):
        (directory / f"{role}-cert.pem").write_bytes(certificate)
        (directory / f"{role}-key.pem").write_bytes(pki.key_pem(key))
    with (node.root / "etc/libvirt/qemu.conf").open("a") as conf:
        conf.write(TLS_CONF)
    node.kill()
    node.start()


class MigrationWorld(Protocol):
    """Guests move from ``one`` to ``two``."""

    one: World
    two: World

    def open_relay(self) -> str:
        """Return a URI by which the source reaches the destination's libvirt, once."""
        ...

    def break_relay(self) -> None: ...

    def open_way_back(self) -> str:
        """Return a URI by which the destination reaches the source's libvirt."""
        ...

    def linger(self, name: str) -> None:
        """Have the transfer of a running domain take longer than any test."""
        ...

    def hold_replies(self) -> None:
        """Keep from the source what the destination says from the switch on, of moves to come."""
        ...

    def add_foreign(self, name: str, uuid: str) -> None:
        """Have a domain that is not ours on the destination."""
        ...


class SimulatedMigrationWorld:
    def __init__(self) -> None:
        self.fabric = SimulatedFabric(_TIMES)
        self.one: World = self._node("one")
        self.two: World = self._node("two")
        self._numbers = itertools.count()
        self._relay: SimulatedRelay | None = None

    def _node(self, address: str) -> SimulatedWorld:
        facts = simulated_facts(pools=("default", "shared"), shared_pools=("shared",))
        return SimulatedWorld(SimulatedNodeState(facts, self.fabric, address))

    def open_relay(self) -> str:
        uri = f"relay-{next(self._numbers)}"
        self._relay = self.fabric.relays[uri] = SimulatedRelay("two", "one", "token")
        return uri

    def break_relay(self) -> None:
        assert self._relay is not None, "it was opened"
        self._relay.end()

    def open_way_back(self) -> str:
        uri = f"relay-{next(self._numbers)}"
        self.fabric.relays[uri] = SimulatedRelay("one", "two", "token")
        return uri

    def linger(self, name: str) -> None:
        self.fabric.times = replace(_TIMES, transfer_s=_FOR_EVER_S)

    def hold_replies(self) -> None:
        self.fabric.times = replace(_TIMES, reply_s=_FOR_EVER_S)

    def add_foreign(self, name: str, uuid: str) -> None:
        self.fabric.nodes["two"].add_foreign(name, uuid)


class LibvirtMigrationWorld:
    def __init__(self, one: LibvirtWorld, two: LibvirtWorld) -> None:
        self.one: World = one
        self.two: World = two
        self._source = one
        self._destination = two.process
        self._relay: ByteRelay | None = None
        self._holds_the_switch = False

    def open_relay(self) -> str:
        path = self._source.process.root / "relay.sock"
        path.unlink(missing_ok=True)
        self._relay = ByteRelay(
            path, self._destination.socket, holds_the_switch=self._holds_the_switch
        )
        return f"qemu+unix:///system?socket={path}"

    def break_relay(self) -> None:
        if self._relay is not None:
            self._relay.end()

    def open_way_back(self) -> str:
        return self._source.process.uri

    def linger(self, name: str) -> None:
        # 192 MiB at 1 MiB/s.
        self._source.process.virsh("migrate-setspeed", name, "1")

    def stop_reading(self, name: str) -> None:
        """Have the QEMU that the guest comes to take nothing more in."""
        self._destination.signal_qemu(name, signal.SIGSTOP)

    def hang_at_switchover(self, name: str) -> None:
        """Freeze the destination's QEMU once the source has sent everything."""
        assert self._relay is not None, "it was opened"
        self._relay.before_finish = lambda: self.stop_reading(name)

    def hold_replies(self) -> None:
        self._holds_the_switch = True

    def let_replies_go(self) -> None:
        """Deliver the held replies to the source."""
        assert self._relay is not None, "it was opened"
        self._relay.let_replies_go()

    def add_foreign(self, name: str, uuid: str) -> None:
        path = self._destination.root / f"{name}.xml"
        path.write_text(FOREIGN_XML.format(name=name, uuid=uuid))
        self._destination.virsh("define", str(path))


@contextlib.asynccontextmanager
async def libvirt_migration_world(
    pair: tuple[LibvirtProcess, LibvirtProcess], storage: str = "libvirt"
) -> AsyncIterator[LibvirtMigrationWorld]:
    """Run a driver on both nodes, and leave nothing of what a test has made."""
    one, two = pair

    def driver(process: LibvirtProcess):
        if storage == "rbd":
            return ceph_driver(process, "shared")
        return libvirt_driver(libvirt_settings(process, shared_dir=one.root / "shared"))

    async with driver(one) as source, driver(two) as destination:
        world = LibvirtMigrationWorld(LibvirtWorld(one, source), LibvirtWorld(two, destination))
        try:
            yield world
        finally:
            world.break_relay()


async def outgoing(
    world: MigrationWorld,
    definition: DomainDefinition,
    *,
    copied: tuple[str, ...] = (),
    paused: bool = False,
) -> MigrationParameters:
    """Return the order to move a domain, under its new generation, through a new relay."""
    return MigrationParameters(
        definition=definition,
        uri=world.open_relay(),
        address=PAIR_ADDRESSES[1],
        node_name="two",
        layout=await world.two.driver.layout(definition),
        copied=copied,
        by_file=moves_by_file(definition.disks, copied),
        tls=False,
        paused=paused,
    )
