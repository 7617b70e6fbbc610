"""Defines, starts, stops and undefines simulated domains, and refuses what libvirt refuses."""

from __future__ import annotations

from agent.hypervisor.port import (
    DomainDefinition,
)
from agent.simulated import foreign
from agent.simulated.cloud_init import obey_seed
from agent.simulated.guest import SimulatedDomain, check_generation
from agent.simulated.node import SimulatedNodeState
from shared.errors import (
    ArtefactMissing,
    HypervisorError,
)
from shared.model import ObservedPower
from shared.parts.spec_parts import Firmware


def define(state: SimulatedNodeState, definition: DomainDefinition) -> None:
    if definition.adopted:
        foreign.renumbered(state.domains.get(definition.name), definition)
        return
    check_parts(state, definition)
    for other in state.domains.values():
        if other.uuid == definition.uuid and other.name != definition.name:
            raise HypervisorError(f"domain {other.name!r} is already defined with that UUID")
    state.end_backup(definition.name)
    if not state.run_of(definition.name):
        state.storage.helpers.pop(definition.name, None)
        state.end_capture(definition.name)
    existing = state.domains.get(definition.name)
    if existing is not None:
        _check_redefinable(existing)
    state.domains[definition.name] = state.make(definition)
    state.changed(definition.name)


def check_parts(state: SimulatedNodeState, definition: DomainDefinition) -> None:
    """Raise ArtefactMissing or HypervisorError for what this node lacks."""
    spec = definition.spec
    for artefact in (spec.boot.kernel, spec.boot.initrd):
        if artefact is not None and artefact not in state.facts.artefacts:
            raise ArtefactMissing(f"this node has no artefact {artefact!r}")
    for disk in spec.disks:
        state.storage.pool(disk.pool)
    bridges = {bridge.name for bridge in state.facts.bridges}
    for port in definition.ports:
        if port.ovn is not None:
            if state.facts.ovn is None:
                raise HypervisorError(f"this node has no OVN for network {port.network!r}")
            continue
        there = port.bridge in bridges if port.bridge else port.network in state.facts.networks
        if not there and port.nat is None:
            raise HypervisorError(f"this node has no bridge for network {port.network!r}")
        if port.nat is not None:
            state.nat_networks.add(port.network)
    state.check_devices(definition)


def check_start(state: SimulatedNodeState, domain: SimulatedDomain) -> None:
    """Raise HypervisorError if libvirt would refuse to start a domain's QEMU."""
    if domain.is_active():
        raise HypervisorError(f"domain {domain.name!r} is already running")
    for file in domain.disks.values():
        try:
            state.check_readable(file)
        except HypervisorError:
            domain.end(ObservedPower.CRASHED)
            raise
    for image in domain.cdroms:
        if image is not None and image not in state.storage.copies:
            domain.end(ObservedPower.CRASHED)
            raise HypervisorError(f"this node has no copy of {image}")
    if any(nic.ovn_port for nic in domain.nics):
        try:
            state.check_switch()
        except HypervisorError:
            domain.end(ObservedPower.CRASHED)
            raise


def start(state: SimulatedNodeState, domain: SimulatedDomain) -> None:
    check_start(state, domain)
    assert domain.spec is not None, "its generation was checked, so it is ours"
    if domain.spec.hardware.tpm:
        try:
            state.tpms.boot(domain.uuid)
        except HypervisorError:
            domain.end(ObservedPower.CRASHED)
            raise
    domain.start()
    for file in domain.disks.values():
        state.storage.starts.update((file.pool, name) for name in state.storage.chain(file))
    obey_seed(domain, state.storage, state.seeds.get(domain.name, b""))
    if domain.spec.boot.firmware is Firmware.UEFI:
        variables = state.uefi_variables
        variables[domain.name] = variables.get(domain.name, b"") + b"boot "


def undefine(state: SimulatedNodeState, name: str, generation: int) -> None:
    domain = state.domains.get(name)
    state.storage.helpers.pop(name, None)
    state.unflushed_removals.clear()
    if domain is None:
        return
    check_generation(domain, generation)
    if domain.is_active():
        raise HypervisorError(f"domain {name!r} is running and cannot be undefined")
    del state.domains[name]
    state.uefi_variables.pop(name, None)
    state.changed(name)


def stop(domain: SimulatedDomain) -> None:
    if domain.is_active():
        domain.end(ObservedPower.STOPPED)


def _check_redefinable(domain: SimulatedDomain) -> None:
    if domain.vm_id is None:
        raise HypervisorError(f"domain {domain.name!r} is not managed by NovaCron")
    if domain.is_active():
        raise HypervisorError(f"domain {domain.name!r} is running and cannot be redefined")
