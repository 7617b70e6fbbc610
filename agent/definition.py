"""Makes a VM's domain definition, CDs and cloud-init seed of what the leader wants."""

from __future__ import annotations

from agent.cloud_init import seed_image
from agent.hypervisor.ovn_faults import cannot_connect
from agent.hypervisor.port import DomainDefinition, Hypervisor
from shared.derived.vm_properties import ports_of
from shared.errors import HypervisorError
from shared.messages.protocol import Desired
from shared.parts.spec_parts import Cdrom
from shared.records.images import ImageOrder


def definition_of(desired: Desired, generation: int) -> DomainDefinition:
    return DomainDefinition(
        vm_id=desired.vm_id,
        name=desired.domain_name,
        uuid=desired.domain_uuid,
        title=desired.name,
        tenant=desired.tenant,
        generation=generation,
        spec=desired.spec,
        ports=ports_of(desired.vm_id, desired.spec, desired.ports),
        nic_places=desired.nic_places,
        generation_id=desired.generation_id,
        disks=desired.disks,
        seeded=desired.seeded,
        adopted=desired.adopted,
        cpu=desired.cpu,
        firewalls=desired.firewalls,
        is_job=desired.is_job,
        share_memory=desired.share_memory,
        leaving_nics=desired.leaving_nics,
    )


def concerns_live_changes(desired: Desired) -> bool:
    """Return whether a running guest is to be changed, may have grown, or is disconnected."""
    spec = desired.spec
    has_link_down = any(nic.link == "down" for nic in spec.nics)
    return desired.live_change is not None or has_link_down or spec.max_memory_mib is not None


def has_ovn_nics(desired: Desired) -> bool:
    return any(port.ovn is not None for port in desired.ports)


async def check_ovn(hypervisor: Hypervisor, desired: Desired, *, runs: bool) -> None:
    """Raise SwitchUnavailable if this node cannot connect a VM, before libvirt waits for that.

    A guest that is to start only needs the switch. One that ``runs`` would lose its connections.
    """
    ovn = await hypervisor.ovn() if has_ovn_nics(desired) else None
    if ovn is not None and (ovn.switch_down or (runs and ovn.fault)):
        raise cannot_connect(ovn.fault)


def orders_of_cds(desired: Desired, *drives: Cdrom) -> dict[str, ImageOrder | None]:
    """Return the images in some CD drives, each with where to fetch it."""
    orders = {order.id: order for order in desired.images}
    return {drive.pinned: orders.get(drive.pinned) for drive in drives if drive.pinned is not None}


async def put_seed(hypervisor: Hypervisor, desired: Desired) -> None:
    """Store the cloud-init seed of a VM. Raises HypervisorError if the leader could not send it."""
    if not desired.seeded:
        return
    if desired.seed is None:
        raise HypervisorError(
            "the control plane cannot decrypt this VM's cloud-init data: see its log, and "
            "[sealing] in its configuration"
        )
    if desired.spec.container is None:
        ports = ports_of(desired.vm_id, desired.spec, desired.ports)
        image = seed_image(desired.seed, desired.instance_id or desired.vm_id, ports)
    else:
        from agent.containers.seed import container_seed

        image = container_seed(desired, desired.spec.container, desired.seed)
    await hypervisor.put_seed(desired.domain_name, image)


async def delete_remains(hypervisor: Hypervisor, desired: Desired, generation: int) -> None:
    """Delete the seed and the claim on devices, where no domain is left to be undefined."""
    if desired.seeded or desired.spec.devices:
        await hypervisor.undefine(desired.domain_name, generation, keep_log=True)
