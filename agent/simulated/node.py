"""Simulates a node: its domains, guests and volumes, which outlive the agent and its driver.

Tests cause events here: a guest stops, libvirtd dies, the node loses power.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.definitions import DefinedNic
from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.memory import MemoryProgress
from agent.hypervisor.network_names import recorded_bridge
from agent.hypervisor.ovn_faults import OvnFault, cannot_connect, with_faults
from agent.hypervisor.pool_space import PoolSpace
from agent.hypervisor.port import DomainDefinition, HypervisorFacts
from agent.simulated.fabric import OpenDisk, SimulatedFabric
from agent.simulated.guest import ConsoleLog, SimulatedDomain
from agent.simulated.plugged import plugged_at_start
from agent.simulated.storage import SimulatedStorage, VolumeMap
from agent.simulated.tpms import NodeTpms
from shared.errors import HypervisorError
from shared.journals.migration import MigrationFigures
from shared.messages.pools import DesiredPool
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile, Port
from shared.parts.firewall import NicFirewall
from shared.parts.inventory import PoolFacts
from shared.parts.ovn import OvnFacts
from shared.parts.spec_parts import DEVICE
from shared.text.trunks import normal_trunk
from shared.text.units import GIB


class OpenBackup(Struct, frozen=True):
    """The disks of a domain that are open for a backup, by their sockets.

    ``generation`` is that of the guest whose QEMU offers them, 0 for a helper. ``files`` are those
    that were written to at that moment, and ``scratch_keys`` the keys of their scratch files.
    """

    generation: int
    disks: Mapping[str, OpenDisk]
    files: tuple[PoolFile, ...] = ()
    scratch_keys: tuple[str, ...] = ()


class OpenCapture(Struct, frozen=True):
    """A capture, whose files have these ``blocks`` from ``done_at`` on; see ``OpenBackup``."""

    generation: int
    blocks: Mapping[PoolFile, Mapping[int, int]]
    done_at: float


class MemoryJob(Protocol):
    """A snapshot with memory in progress."""

    def progress(self) -> MemoryProgress: ...

    def abort(self, why: str) -> None: ...

    def interrupt(self) -> None: ...


class SimulatedNodeState:
    """A node's domains, guests and volumes, which survive the agent's death.

    Nodes of one ``fabric`` can migrate guests to each other, and have shared pools in common.
    """

    def __init__(
        self, facts: HypervisorFacts, fabric: SimulatedFabric | None = None, address: str = ""
    ) -> None:
        self.facts = facts
        self.fabric = fabric or SimulatedFabric()
        self.address = address
        self.fabric.nodes[address] = self
        self.domains: dict[str, SimulatedDomain] = {}
        # The pools in which this node sees the fabric's volumes.
        self._mounted: set[str] = set()
        self.storage = SimulatedStorage(
            {},
            VolumeMap(self.fabric.shared_layers, self._mounted),
            VolumeMap(self.fabric.shared_contents, self._mounted),
        )
        self.pools = self.storage.pools
        self.markers = VolumeMap(self.fabric.shared_markers, self._mounted)
        # Shared pools in whose place this node has other storage, and whether that is mounted.
        self.stand_ins: dict[str, bool] = {}
        self.space = PoolSpace()
        self.recorded_pools: dict[str, DesiredPool] = {}
        for pool in facts.pools:
            self.add_pool(pool)
        self.seeds: dict[str, bytes] = {}
        # The exports of each running helper that reads files, by its slot.
        self.file_helpers: dict[int, list[str]] = {}
        self.uefi_variables: dict[str, bytes] = {}
        self.tpms = NodeTpms(self.domains)
        # NAT networks that were created for VMs.
        self.nat_networks: set[str] = set()
        self.filters_bridges = True
        self.bridges_down: set[str] = set()
        # libvirt's filters for security groups, by VM.
        self.filters: dict[str, tuple[NicFirewall, ...]] = {}
        # By VM: the addresses besides their own that anti-spoofing passes from its NICs.
        self.virtual_ips: dict[str, set[str]] = {}
        # Tests add and remove them. They count only if the facts have OVN.
        self.ovn_faults: set[OvnFault] = set()
        self.uplink_fault = ""
        self.figures: dict[str, MigrationFigures] = {}
        self.libvirtd_runs = True
        self.has_files_unit = True
        self.needs_reboot = False
        # The guests that the connected agent has seen leave by another tool's migration.
        self.migrated_away: dict[str, bool] = {}
        # The domains whose log ends with a migration.
        self.migration_logs: set[str] = set()
        # The domains that migrations have undefined since the last flush, each with its time.
        self.unflushed_removals: dict[str, tuple[SimulatedDomain, float]] = {}
        self.backups: dict[str, OpenBackup] = {}
        self.captures: dict[str, OpenCapture] = {}
        self.memory_jobs: dict[str, MemoryJob] = {}
        self._observer: Callable[[str], None] = _ignore

    def add_pool(self, pool: PoolFacts) -> None:
        """Give the node a pool's storage; one that it already has keeps its volumes."""
        if pool.shared and pool.name not in self.stand_ins:
            self._mounted.add(pool.name)
            self.pools[pool.name] = self.fabric.shared_pool(pool.name)
        elif pool.name in self._mounted or pool.name not in self.pools:
            self._mounted.discard(pool.name)
            self.pools[pool.name] = {}

    def remount(self, name: str) -> None:
        """Apply a change of ``stand_ins``."""
        self.add_pool(next(pool for pool in self.facts.pools if pool.name == name))

    def observe(self, observer: Callable[[str], None]) -> None:
        """Send changes to ``observer`` from now on; a node has only one agent."""
        self._observer = observer

    def guest_powers_off(self, name: str) -> None:
        self._running(name).end(ObservedPower.SHUT_OFF)

    def guest_reboots(self, name: str) -> None:
        self._running(name).reset()

    def miss_ends(self) -> None:
        """Forget why guests have ended: only a client that was connected then knows it."""
        self.migrated_away.clear()
        for domain in self.domains.values():
            domain.miss_end()

    def guest_crashes(self, name: str) -> None:
        domain = self._running(name)
        domain.end(ObservedPower.CRASHED)
        self.storage.lose_checkpoints(domain.disks.values())

    def reboot(self) -> None:
        """Lose power and boot again: no guest runs, definitions and volumes still exist."""
        self._end_migrations()
        for domain in list(self.domains.values()):
            if domain.incoming or domain.undefined:
                del self.domains[domain.name]
                continue
            if domain.is_active():
                domain.end(ObservedPower.STOPPED, notify=False)
                self.storage.lose_checkpoints(domain.disks.values())
            # libvirtd keeps the reason for a domain's stop in memory only.
            domain.power, domain.migrated = ObservedPower.STOPPED, False
        for name in list(self.backups):
            self.end_backup(name)
        self.captures.clear()
        self.fabric.close_exports(self.address)
        self.storage.lose_power()
        self.needs_reboot = False
        self.libvirtd_runs = True

    def libvirtd_dies(self) -> None:
        """Refuse every call; guests keep running."""
        self.libvirtd_runs = False
        self.storage.making.clear()
        for domain in self.domains.values():
            domain.migrated = False
        self._end_migrations()

    def libvirtd_returns(self) -> None:
        self.libvirtd_runs = True
        self.changed("")

    def ovn_facts(self) -> OvnFacts | None:
        ovn = self.facts.ovn
        if ovn is not None and self.uplink_fault:
            uplinks = tuple(replace(uplink, fault=self.uplink_fault) for uplink in ovn.uplinks)
            ovn = replace(ovn, uplinks=uplinks)
        if ovn is None or not self.ovn_faults:
            return ovn
        return with_faults(ovn, self.ovn_faults)

    def check_switch(self) -> None:
        """Raise SwitchUnavailable if libvirt cannot add a tap to Open vSwitch."""
        ovn = self.ovn_facts()
        if ovn is not None and ovn.switch_down:
            raise cannot_connect(ovn.fault)

    def ovn_taps(self) -> dict[str, bool]:
        """Return the OVN ports that have a tap here, each with whether its guest runs.

        A paused guest has its taps, and so has the target of a migration.
        """
        return {
            nic.ovn_port: domain.power is ObservedPower.RUNNING
            for domain in self.domains.values()
            if domain.is_active()
            for nic in domain.nics
            if nic.ovn_port
        }

    def tap_fault(self, name: str) -> str:
        """Return which NICs of a running domain are on bridges that are down."""
        domain = self.domains.get(name)
        nics = domain.nics if domain is not None and domain.is_active() else ()
        down = (nic for nic in nics if nic.source in self.bridges_down)
        return "; ".join(f"NIC {nic.mac}: bridge {nic.source} is down" for nic in down)

    def firewalls_of(self, name: str) -> tuple[NicFirewall, ...]:
        """Return the firewalls that a domain's packets pass; its other NICs are open."""
        domain = self.domains[name]
        stored = self.filters.get(name, ()) if self.filters_bridges else ()
        return tuple(firewall for firewall in stored if firewall.mac in domain.filtered)

    def console(self, name: str) -> bytes:
        """Return the console log of a domain, or of an earlier one of that name."""
        domain, log = self.domains.get(name), self.storage.consoles.get(name)
        if domain is not None:
            domain.catch_up()
        return b"" if log is None else log.text

    def make(self, definition: DomainDefinition) -> SimulatedDomain:
        """Create a domain; it appends to the console log of its name."""
        domain = SimulatedDomain(
            definition.name,
            definition.uuid,
            definition.vm_id,
            definition.generation,
            definition.spec,
            self.storage.consoles.setdefault(definition.name, ConsoleLog()),
            self.changed,
        )
        domain.disks = {disk_target(i): file for i, file in enumerate(definition.volumes())}
        for file in definition.volumes():
            self.storage.blank.pop((file.pool, file.name), None)
        domain.generation_id = definition.generation_id
        domain.is_job, domain.ports = definition.is_job, definition.ports
        domain.filtered = {firewall.mac for firewall in definition.firewalls}
        domain.virtualization = self.facts.virtualization
        domain.nics = tuple(defined_nic(port) for port in definition.ports)
        domain.plugged = plugged_at_start(definition)
        domain.mergeable = definition.share_memory
        return domain

    def check_devices(self, definition: DomainDefinition) -> None:
        """Raise HypervisorError unless the node has the devices free that a domain needs."""
        free = Counter({device.name: device.count * DEVICE for device in self.facts.devices})
        for domain in self.domains.values():
            if domain.spec is not None and domain.is_active() and domain.name != definition.name:
                free.subtract({each.name: each.amount for each in domain.spec.devices})
        for device in definition.spec.devices:
            if free[device.name] < device.amount:
                raise HypervisorError(f"this node has too few free devices {device.name!r}")

    def receive(self, definition: DomainDefinition) -> SimulatedDomain:
        """Create the target domain of a migration. Raises SwitchUnavailable."""
        if any(port.ovn is not None for port in definition.ports):
            self.check_switch()
        if definition.firewalls and definition.vm_id not in self.filters:
            raise HypervisorError(f"a filter of domain {definition.name!r} is missing")
        for file in definition.volumes():
            self.storage.unlock(file)
        domain = self.make(definition)
        domain.incoming = domain.never_ran = True
        domain.power = ObservedPower.PAUSED
        self.domains[domain.name] = domain
        self.changed(domain.name)
        return domain

    def forget(self, domain: SimulatedDomain) -> None:
        """Remove a domain that libvirt itself stops and undefines."""
        if self.domains.get(domain.name) is domain:
            if domain.is_active():
                domain.end(ObservedPower.STOPPED, notify=False)
            del self.domains[domain.name]
            self.changed(domain.name)

    def migrate_by_hand(self, name: str, to: SimulatedNodeState | None, *, undefine: bool) -> None:
        """Move a guest as `virsh migrate` does, to a node or out of the cluster; no disk moves."""
        domain = self._running(name)
        domain.migrated, domain.undefined = True, undefine
        self.migrated_away[name] = True
        if to is not None:
            console = to.storage.consoles.setdefault(name, ConsoleLog())
            arrival = to.domains[name] = SimulatedDomain(
                name, domain.uuid, domain.vm_id, domain.generation, domain.spec, console, to.changed
            )
            arrival.disks = dict(domain.disks)
            self.tpms.send(domain.uuid, to.tpms)
        self.tpms.files.pop(domain.uuid, None)
        domain.end(ObservedPower.STOPPED)
        self.migration_logs.add(name)
        if to is not None:
            to.migrated_away.pop(name, None)
            arrival.arrive(domain, paused=False)

    def logged_migrations(self, names: Iterable[str]) -> frozenset[str]:
        explained = {name for name, domain in self.domains.items() if domain.migrated}
        return frozenset(self.migration_logs.intersection(names) - explained)

    def _end_migrations(self) -> None:
        for job in list(self.memory_jobs.values()):
            job.interrupt()
        for domain in list(self.domains.values()):
            if domain.migration is None:
                continue
            if domain.incoming or domain.arrived:
                domain.migration.destination_libvirtd_died()
            else:
                domain.migration.source_libvirtd_died()

    def add_foreign(self, name: str, uuid: str) -> None:
        """Add a running domain that another tool created."""
        domain = SimulatedDomain(name, uuid, None, 0, None, ConsoleLog(), self.changed)
        self.domains[name] = domain
        domain.start()

    def check_readable(self, file: PoolFile) -> None:
        """Raise HypervisorError unless all data of a disk is within a QEMU's reach."""
        if not self.storage.is_whole(file):
            raise HypervisorError(f"volume {file.name!r} or its backing file does not exist")
        self.storage.unlock(file)
        socket = self.storage.lazy.get((file.pool, file.name))
        if socket is not None:
            self.fabric.read_export(socket)

    def run_of(self, name: str) -> int:
        """Return the generation of a domain's running guest; 0 if none runs."""
        domain = self.domains.get(name)
        return domain.generation if domain is not None and domain.is_active() else 0

    def end_backup(self, name: str) -> None:
        """Close the disks that are open for a backup, if any."""
        for socket, disk in self.backups.pop(name, OpenBackup(0, {})).disks.items():
            self.fabric.open_disks.pop(socket, None)
            disk.close()

    def end_capture(self, name: str) -> None:
        self.captures.pop(name, None)
        if name in self.domains:
            self.domains[name].captured_until = None

    def free_bytes(self, pool: str) -> int:
        facts = {each.name: each for each in self.facts.pools}
        if pool not in facts:
            raise HypervisorError(f"this node has no storage pool {pool!r}")
        return int(self.storage.free_gib(facts[pool]) * GIB)

    def undefine(self, name: str) -> None:
        """Undefine a domain as another tool does, whether it runs or not."""
        self.domains[name].undefined = True
        self.changed(name)

    def changed(self, name: str) -> None:
        domain = self.domains.get(name)
        if domain is not None and domain.is_active():
            self.migration_logs.discard(name)
        if domain is not None and domain.undefined and not domain.is_active():
            del self.domains[name]
        if name in self.backups and self.backups[name].generation != self.run_of(name):
            self.end_backup(name)  # its QEMU is gone, or a guest needs the disks
        if name in self.captures and self.captures[name].generation != self.run_of(name):
            self.end_capture(name)
        if self.libvirtd_runs:
            self._observer(name)
        elif domain is not None:
            domain.miss_end()

    def _running(self, name: str) -> SimulatedDomain:
        domain = self.domains[name]
        assert domain.is_active(), "only a running guest ends by itself"
        return domain


def defined_nic(port: Port) -> DefinedNic:
    return DefinedNic(
        mac=port.mac.lower(),
        source=recorded_bridge(port),
        vlan=port.vlan,
        trunk=normal_trunk(port.trunk),
        ovn_port="" if port.ovn is None else port.ovn.port,
    )


def _ignore(name: str) -> None:
    return None
