"""Checks the maximum sizes of a VM, and gives a running guest more vCPUs, memory or a CPU limit."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.live.changes import check_live_change, obstacles, with_live_change
from controlplane.commands.transaction import Author, Transaction
from shared.errors import FieldError, StateConflict, Unavailable
from shared.model import Vm, VmSpec
from shared.parts.live.changes import (
    CPU_LIMIT_MIN,
    MEMORY_BLOCK_MIB,
    SOCKET_CORES_MAX,
    VCPUS_GROWN_MAX,
    ChangeKind,
    GrowthLimits,
)


def growth_limits(spec: VmSpec) -> GrowthLimits | None:
    """Return the maximum sizes of a guest that starts with a spec."""
    if spec.max_vcpus is None and spec.max_memory_mib is None:
        return None
    return GrowthLimits(vcpus=spec.max_vcpus, memory_mib=spec.max_memory_mib)


def maximum_faults(spec: VmSpec, pointer: str = "/spec") -> Iterator[FieldError]:
    """Yield a fault for each size above its maximum."""
    for field, size, maximum, option in (
        ("vcpus", spec.vcpus, spec.max_vcpus, "--max-vcpus"),
        ("memory_mib", spec.memory_mib, spec.max_memory_mib, "--max-memory"),
    ):
        if maximum is not None and size > maximum:
            message = (
                f"{size} is above the VM's maximum of {maximum}: raise {option}, which applies "
                "from the next start"
            )
            yield FieldError(f"{pointer}/{field}", "too_large", message)


def setting_faults(spec: VmSpec) -> Iterator[FieldError]:
    """Yield the faults of a spec's maximum sizes and CPU limit."""
    yield from maximum_faults(spec)
    if spec.max_vcpus and spec.sockets and spec.max_vcpus % spec.sockets:
        message = f"must be a multiple of {spec.sockets}, the VM's socket count"
        yield FieldError("/spec/max_vcpus", "not_allowed", message)
    elif spec.max_vcpus and spec.sockets:
        # Each socket takes a power of two of the APIC IDs, of which a guest has 255.
        cores = spec.max_vcpus // spec.sockets
        if ((spec.sockets - 1) << (cores - 1).bit_length()) + cores > VCPUS_GROWN_MAX:
            message = f"QEMU cannot number {spec.sockets} sockets of {cores} cores: lower it"
            yield FieldError("/spec/max_vcpus", "too_large", message)
        elif cores > SOCKET_CORES_MAX:
            message = f"a socket has at most {SOCKET_CORES_MAX} cores: lower it, or add sockets"
            yield FieldError("/spec/max_vcpus", "too_large", message)
    if 0 < spec.cpu_limit < CPU_LIMIT_MIN:
        message = f"must be at least {CPU_LIMIT_MIN}, or 0 for no limit"
        yield FieldError("/spec/cpu_limit", "too_small", message)
    elif round(spec.cpu_limit, 3) != spec.cpu_limit:  # The node would report another number.
        message = f"must have at most three decimals, such as {round(spec.cpu_limit, 3):g}"
        yield FieldError("/spec/cpu_limit", "not_allowed", message)


def step_faults(before: VmSpec, after: VmSpec) -> Iterator[FieldError]:
    """Yield a fault for more memory that a running guest could not use."""
    step_mib, more_mib = max(MEMORY_BLOCK_MIB, after.hugepages_mib), after.memory_mib
    if (more_mib := more_mib - before.memory_mib) > 0 and more_mib % step_mib:
        nearest = after.memory_mib + -more_mib % step_mib
        message = (
            f"a running VM grows in multiples of {step_mib} MiB: ask for {nearest} MiB, or resize "
            "it at its next start (novacron vm set --next-start)"
        )
        yield FieldError("/spec/memory_mib", "not_allowed", message)


def growth_obstacles(vm: Vm, after: VmSpec) -> Iterator[str]:
    """Yield why a VM's running guest cannot get the size of ``after``."""
    before, limits = vm.spec, vm.status.growth_limits or GrowthLimits()
    for unit, size, wanted, limit, option in (
        ("vCPUs", before.vcpus, after.vcpus, limits.vcpus, "--max-vcpus"),
        ("MiB of memory", before.memory_mib, after.memory_mib, limits.memory_mib, "--max-memory"),
    ):
        if wanted < size:
            yield f"it has {size} {unit}, and nothing is removed from a running guest"
        elif wanted > max(size, limit or 0):
            yield f"its guest was started with room for {limit or size} {unit} ({option})"
    if after.vcpus > before.vcpus and before.boot.secure_boot:
        yield "a new vCPU could freeze a guest with Secure Boot"
    yield from obstacles(vm, plugs=True)


def with_live_resources(
    transaction: Transaction, vm: Vm, changed: Vm, by: Author, *, grows: bool
) -> Vm:
    """Return a ``changed`` VM whose guest is to get its CPU limit, and its size if it ``grows``.

    Raises StateConflict, UpgradeUnfinished, Unavailable.
    """
    if grows:
        _check_growth(transaction, vm, changed)
    else:
        check_live_change(transaction, vm, "CPU limit", plugs=False)
    return with_live_change(transaction, vm, changed, ChangeKind.RESOURCES, by, plugs=grows)


def _check_growth(transaction: Transaction, vm: Vm, changed: Vm) -> None:
    if reasons := "; ".join(growth_obstacles(vm, changed.spec)):
        raise StateConflict(
            f"the size of {vm.name!r} cannot be changed now: {reasons}. Stop it first (novacron vm "
            f"shutdown {vm.name}), or resize it at its next start (novacron vm set --next-start)"
        )
    if transaction.check_growth is not None:
        transaction.check_growth(transaction, vm, changed)
    elif transaction.term is not None:  # A dry run has no term, and its service checks capacity.
        raise Unavailable("the leader is still reading the nodes' capacity: try again in a second")
