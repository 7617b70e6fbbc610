"""Simulates domains that other tools created: describes, adopts and releases them."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.network_names import recorded_bridge
from agent.hypervisor.port import DomainDefinition
from agent.simulated.guest import FOREIGN_SPEC, SimulatedDomain
from agent.simulated.storage import SimulatedStorage
from shared.errors import DomainNotFound, HypervisorError
from shared.journals.migration import EndState
from shared.messages.foreign_domains import ForeignDomain, ForeignNic
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile, Port, bare_address
from shared.runtime.ids import looks_like_id


def describe(domain: SimulatedDomain) -> ForeignDomain:
    info = domain.info()
    return ForeignDomain(
        name=info.name,
        uuid=info.uuid,
        power=info.power,
        spec=FOREIGN_SPEC if domain.vm_id is None else domain.spec,
        nics=tuple(_nic(port) for port in domain.ports if domain.vm_id is not None),
        autostart=domain.autostart,
        vm_id=info.vm_id or "",
        generation=info.generation,
    )


def _nic(port: Port) -> ForeignNic:
    address = bare_address(port.address or "") if port.guarded else ""
    network = "" if port.bridge or port.ovn else port.network
    return ForeignNic(
        mac=port.mac,
        bridge=recorded_bridge(port),
        network=network,
        address=address,
        virtual_ips=port.virtual_ips if port.guarded else (),
    )


def files_in_use(
    domains: Iterable[SimulatedDomain],
    storage: SimulatedStorage,
    files: Collection[PoolFile],
    vm_id: str,
) -> dict[PoolFile, str]:
    """Return why files stay that ``vm_id`` no longer needs: those that something else uses."""
    used = {
        file: f"domain {domain.name!r} uses it"
        for domain in domains
        # NovaCron redefines its own domains at each start.
        if domain.vm_id != vm_id and (domain.is_active() or not _is_made_by_us(domain))
        for disk in domain.disks.values()
        for file in (PoolFile(pool=disk.pool, name=name) for name in storage.chain(disk))
    }
    reasons: dict[PoolFile, str] = {}
    while True:
        over = {
            PoolFile(pool=pool, name=below): f"volume {name!r} in pool {pool!r} is an overlay of it"
            for (pool, name), below in storage.over.items()
            if PoolFile(pool=pool, name=name) not in {*files} - reasons.keys()
        }
        found = {file: why for file in files if (why := used.get(file) or over.get(file))}
        if found.keys() == reasons.keys():
            break
        reasons = found
    return {
        file: f"volume {file.name!r} in pool {file.pool!r} stays: {why}"
        for file, why in reasons.items()
    }


def _is_made_by_us(domain: SimulatedDomain) -> bool:
    return looks_like_id(domain.name) and domain.vm_id == domain.name


def marked(domain: SimulatedDomain | None, definition: DomainDefinition) -> None:
    """Assign a domain to a VM. Raises DomainNotFound; HypervisorError for another VM's."""
    if domain is None or domain.uuid != definition.uuid:
        raise DomainNotFound(f"this node has no domain {definition.name!r} any more")
    if domain.vm_id not in (None, definition.vm_id):
        raise HypervisorError(f"domain {definition.name!r} belongs to {domain.vm_id}")
    domain.vm_id, domain.generation = definition.vm_id, definition.generation
    domain.spec = definition.spec
    domain.disks = {disk_target(i): file for i, file in enumerate(definition.volumes())}
    _disable_autostart(domain)


def renumbered(domain: SimulatedDomain | None, definition: DomainDefinition) -> None:
    """Give an adopted domain its next generation; this clears the reason for its last stop."""
    if domain is not None and domain.vm_id is None:
        raise HypervisorError(f"domain {definition.name!r} is not managed by NovaCron")
    if domain is not None and domain.is_active():
        raise HypervisorError(f"domain {definition.name!r} is running and cannot be redefined")
    marked(domain, definition)
    assert domain is not None, "marked() raises for a missing domain"
    domain.power = ObservedPower.STOPPED


def preserved(domain: SimulatedDomain) -> bool:
    """Define a domain again that others have undefined, and disable its autostart."""
    was_undefined = domain.undefined and domain.end_state() in (EndState.RUNNING, EndState.HELD)
    if was_undefined:
        domain.undefined = False
    _disable_autostart(domain)
    return was_undefined


def _disable_autostart(domain: SimulatedDomain) -> None:
    domain.had_autostart |= domain.autostart
    domain.autostart = False


def unmarked(domain: SimulatedDomain | None, vm_id: str, *, autostart: bool) -> None:
    """Release a domain."""
    if domain is not None and domain.vm_id == vm_id:
        domain.vm_id, domain.generation = None, 0
        domain.autostart = autostart or domain.had_autostart
        domain.had_autostart = False


def released(domain: SimulatedDomain, definition: DomainDefinition, *, autostart: bool) -> None:
    """Give a domain that NovaCron has made to libvirt, with the disks of its record."""
    if domain.vm_id not in (None, definition.vm_id):
        raise HypervisorError(f"domain {definition.name!r} is not that of its VM")
    if domain.vm_id is not None and not domain.is_active():
        domain.spec = definition.spec
        domain.disks = {disk_target(i): file for i, file in enumerate(definition.volumes())}
    unmarked(domain, definition.vm_id, autostart=autostart)
    domain.autostart = autostart
