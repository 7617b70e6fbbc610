"""Defines a change of a running guest's hardware, and what its node observes afterwards.

The spec gets the change first, so that it never has less than the guest. Then it follows the
observation. See decision 91.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from shared.text.open_enum import OpenEnum

Link = Literal["up", "down"]
# A limit for each direction; 0 for none.
MbitPerS = Annotated[int, Meta(ge=0, le=100_000)]
# The CPU time of this many of the node's CPUs; 0 for no limit.
CpuLimit = Annotated[float, Meta(ge=0, le=256)]
# The kernel's smallest quota is 1 ms in each 100 ms, and a guest needs more to stay responsive.
CPU_LIMIT_MIN = 0.1
# More needs an IOMMU in the guest.
VCPUS_GROWN_MAX = 255
# With more, QEMU 10 does not start a machine type that has SMBIOS 2, such as those of QEMU 7.2.
SOCKET_CORES_MAX = 254
MaxVcpus = Annotated[int, Meta(ge=1, le=VCPUS_GROWN_MAX)]
# With the DIMM slots and PCI windows, more exceeds the 40 address bits of QEMU's named CPU models.
MaxMemoryMib = Annotated[int, Meta(ge=128, le=896 * 1024)]
# Linux cannot use a part of a memory block.
MEMORY_BLOCK_MIB = 128
# Each growth takes one slot until the guest stops.
DIMM_SLOTS = 16


class ChangeKind(OpenEnum):
    """RESOURCES: vCPUs, memory and the CPU limit. SET_NIC: a NIC's link, limit and virtual IPs.

    OBSERVE replaces a change that was pending in a restored backup, and changes nothing.
    """

    RESOURCES = "resources"
    ADD_NIC = "add_nic"
    REMOVE_NIC = "remove_nic"
    SET_NIC = "set_nic"
    OBSERVE = "observe"
    UNKNOWN = "unknown"


class LiveChange(Struct, frozen=True, kw_only=True, gc=False):
    """A VM's last change of a running guest, which is ``pending`` until its node has answered.

    ``mac`` names its NIC. ``plugs``: it adds or removes hardware. ``connects``: it sets the NIC's
    link up, which nothing else does while a guest runs. ``flavor`` is the VM's before the change.
    """

    number: int
    operation: str
    kind: ChangeKind
    mac: str = ""
    plugs: bool = False
    connects: bool = False
    flavor: str | None = None
    pending: bool = True


class GrowthLimits(Struct, frozen=True, kw_only=True, gc=False):
    """The maximum sizes that a guest was started with; None where it cannot grow."""

    vcpus: int | None = None
    memory_mib: int | None = None


class LiveNic(Struct, frozen=True, kw_only=True, gc=False):
    """``port`` is the index of the PCIe root port that the NIC is in; 0 if it is elsewhere."""

    mac: str
    link: Link = "up"
    mbit_per_s: int = 0
    port: int = 0


class LiveHardware(Struct, frozen=True, kw_only=True, gc=False):
    """What a running guest's QEMU has, whether the guest uses it or not."""

    vcpus: int
    memory_mib: int
    dimms: int = 0
    cpu_limit: float = 0.0
    nics: tuple[LiveNic, ...] = ()

    def nic(self, mac: str) -> LiveNic | None:
        return next((nic for nic in self.nics if nic.mac == mac), None)


class OnlineSize(Struct, frozen=True, kw_only=True, gc=False):
    """The vCPUs and memory that a guest has online; None where its guest agent does not tell."""

    vcpus: int | None = None
    memory_mib: int | None = None


class LiveResult(Struct, frozen=True, kw_only=True, gc=False):
    """A node's answer to the change ``number``: the ``hardware`` that was read after it.

    ``refusal`` says why the change is incomplete, with the problem's ``code``. ``online`` is set
    after a guest has grown.
    """

    number: int
    hardware: LiveHardware
    refusal: str = ""
    code: str = ""
    online: OnlineSize | None = None
