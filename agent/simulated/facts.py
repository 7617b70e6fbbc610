"""Creates the facts of a simulated node."""

from __future__ import annotations

from agent.config import POOL_ROOTS
from agent.hypervisor.port import HypervisorFacts
from shared.parts.attachments import BridgeFacts
from shared.parts.containers import HELPER_INITRD, INITRD, KERNEL
from shared.parts.inventory import CpuFacts, NumaCell, PoolFacts
from shared.parts.ovn import OvnFacts, UplinkFacts
from shared.parts.spec_parts import Firmware

UPLINK = "wan"


def simulated_ovn(address: str, *, release: str = "23.03.1", mtu: int = 1442) -> OvnFacts:
    """Return the facts of OVN on a node; by default those of Debian 12 on plain Ethernet."""
    uplink = UplinkFacts(name=UPLINK, bridge="br0", mtu=1500)
    return OvnFacts(release=release, address=address, mtu=mtu, uplinks=(uplink,))


def simulated_facts(
    *,
    cpus: int = 4,
    memory_mib: int = 8192,
    networks: tuple[str, ...] = ("lan",),
    artefacts: tuple[str, ...] = ("tiny-initrd", "tiny-kernel", KERNEL, INITRD, HELPER_INITRD),
    pools: tuple[str, ...] = ("default",),
    shared_pools: tuple[str, ...] = (),
    pool_gib: float = 1024.0,
    ovn: OvnFacts | None = None,
) -> HypervisorFacts:
    """Return the facts of a plain node; every simulated node has the same CPU."""
    return HypervisorFacts(
        cpus=cpus,
        memory_mib=memory_mib,
        cpu=CpuFacts(model="qemu64", cores=cpus, models=("qemu64",)),
        numa=(NumaCell(id=0, memory_mib=memory_mib, cpus=tuple(range(cpus))),),
        pools=tuple(
            PoolFacts(
                name=name, capacity_gib=pool_gib, free_gib=pool_gib, shared=name in shared_pools
            )
            for name in sorted(pools)
        ),
        pool_roots=POOL_ROOTS,
        configured_pools={name: f"/{name}" for name in sorted(pools)},
        disk_leases=True,
        networks=tuple(sorted(networks)),
        bridges=(BridgeFacts(name="br0", vlans=True, trunks=True),),
        artefacts=tuple(sorted(artefacts)),
        machine_types=("pc-q35-7.2",),
        machine_type="pc-q35-7.2",
        firmwares=(Firmware.BIOS, Firmware.UEFI),
        tpm=True,
        secure_boot=True,
        virtualization="qemu",
        libvirt_version="9.0.0",
        qemu_version="7.2.0",
        ovn=ovn,
        limits_cpu=True,
        limits_nics=True,
        addresses=() if ovn is None else (ovn.address,),
    )
