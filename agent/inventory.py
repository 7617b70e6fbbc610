"""Describes this node for the control plane: its identity and its inventory."""

from __future__ import annotations

import platform

from msgspec import Struct

from agent.hypervisor.port import Hypervisor
from shared.parts.inventory import Inventory, MigrationFacts, VersionFacts


class NodeFacts(Struct, frozen=True, kw_only=True):
    """Identity of this node and its present boot; peers reach its relays at ``relay_address``.

    Prometheus reaches its metrics at ``metrics_address``; empty if nothing outside does.
    ``migration_address`` and ``migration_relay`` are in the migration network, if it has one.
    """

    name: str
    address: str
    relay_address: str
    labels: dict[str, str]
    boot_id: str
    incarnation: str
    agent_version: str
    metrics_address: str = ""
    migration_address: str = ""
    migration_relay: str = ""


async def inventory_of(hypervisor: Hypervisor, node: NodeFacts) -> Inventory:
    """Return the node's inventory. Raises HypervisorUnavailable."""
    facts = await hypervisor.facts()
    return Inventory(
        cpus=facts.cpus,
        memory_mib=facts.memory_mib,
        spare_cpus=facts.spare_cpus,
        spare_memory_mib=facts.spare_memory_mib,
        devices=facts.devices,
        hugepages=facts.hugepages,
        cpu=facts.cpu,
        numa=facts.numa,
        pools=hypervisor.pools.space.to_report(facts.pools),
        pool_faults=facts.pool_faults,
        stalled_pools=facts.stalled_pools,
        manages_pools=True,
        pool_roots=facts.pool_roots,
        configured_pools=facts.configured_pools,
        disk_leases=facts.disk_leases,
        networks=facts.networks,
        bridges=facts.bridges,
        subnets=facts.subnets,
        artefacts=facts.artefacts,
        machine_types=facts.machine_types,
        machine_type=facts.machine_type,
        firmwares=facts.firmwares,
        tpm=facts.tpm,
        secure_boot=facts.secure_boot,
        filters_bridges=hypervisor.firewalls.filters_bridges(),
        virtualization=facts.virtualization,
        kvm=facts.kvm,
        versions=VersionFacts(
            agent=node.agent_version,
            libvirt=facts.libvirt_version,
            qemu=facts.qemu_version,
            kernel=platform.release(),
        ),
        metrics=node.metrics_address,
        releases=True,
        merges=True,
        ovn=facts.ovn,
        addresses=facts.addresses,
        ipv6_addresses=facts.ipv6_addresses,
        limits_cpu=facts.limits_cpu,
        limits_nics=facts.limits_nics,
        ksm=facts.ksm,
        migration=MigrationFacts(
            over_images=True,
            address=node.address,
            relay=node.relay_address,
            tls=facts.migration_tls,
            network_address=node.migration_address,
            network_relay=node.migration_relay,
        ),
    )
