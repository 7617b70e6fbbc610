"""Simulates qemu-guest-agent, which here answers truthfully and at once."""

from __future__ import annotations

from agent.simulated.guest import SimulatedDomain
from agent.simulated.node import SimulatedNodeState
from shared.errors import (
    DomainNotFound,
    GenerationMismatch,
    GuestSilent,
    HypervisorError,
    HypervisorUnavailable,
)
from shared.parts.guests import GuestFacts, GuestFilesystem, GuestInterface, outer_addresses
from shared.parts.membership import Probe, ProbeResult
from shared.text.units import MIB

# The same as in the libvirt driver.
CLOCK_OFF_S = 0.1


class SimulatedGuestAgents:
    """Implements ``agent.hypervisor.port.guest_agents.GuestAgents``."""

    def __init__(self, state: SimulatedNodeState) -> None:
        self._state = state
        self.active_freezes: set[str] = set()
        self.frozen: set[str] = set()
        self.frozen_by_others: set[str] = set()

    async def ping(self, name: str, generation: int) -> None:
        self._answering(name, generation)

    async def check_service(self, name: str, probe: Probe) -> ProbeResult:
        """Implements ``ServiceCheck``: a guest serves every port once it has booted."""
        domain = self._state.domains.get(name)
        if domain is not None and domain.serves:
            return ProbeResult(check=probe.check)
        return ProbeResult(check=probe.check, failure="the port refuses connections")

    async def facts(self, name: str, generation: int) -> GuestFacts:
        domain = self._answering(name, generation)
        return GuestFacts(
            hostname="simulated",
            os="Simulated Linux",
            kernel="6.1.0",
            timezone="UTC",
            interfaces=(GuestInterface(name="eth0", addresses=domain.addresses()),),
            filesystems=(
                GuestFilesystem(mountpoint="/", type="ext4", total_bytes=MIB, used_bytes=0),
            ),
        )

    async def addresses(self, name: str, generation: int) -> tuple[str, ...]:
        return outer_addresses(self._answering(name, generation).addresses())

    async def set_clock(self, name: str, generation: int) -> bool:
        domain = self._answering(name, generation)
        was_off = domain.behind_s >= CLOCK_OFF_S
        domain.behind_s = 0.0
        return was_off

    async def freeze(self, name: str, generation: int) -> int:
        self._answering(name, generation)
        if name in self.frozen_by_others:
            raise HypervisorError("another tool has frozen the guest")
        self.frozen.add(name)
        return 1

    async def thaw(self, name: str, generation: int) -> int:
        self._answering(name, generation)
        was_frozen = name in self.frozen
        self.frozen.discard(name)
        return int(was_frozen)

    def _answering(self, name: str, generation: int) -> SimulatedDomain:
        if not self._state.libvirtd_runs:
            raise HypervisorUnavailable("libvirtd is unreachable")
        domain = self._state.domains.get(name)
        if domain is None:
            raise DomainNotFound(f"this node has no domain {name!r}")
        if domain.vm_id is None or domain.generation != generation:
            raise GenerationMismatch(f"domain {name!r} is not of generation {generation}")
        if not domain.is_active():
            raise DomainNotFound(f"domain {name!r} is not running")
        if not domain.agent_answers:
            raise GuestSilent("no agent answers in the guest")
        return domain
