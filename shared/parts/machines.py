"""Identifies a node's machine by what a copy of its disks lacks."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct

# A refused agent retries every few seconds, and the leader records that once a minute. This also
# outlasts a reboot of the other machine.
OTHER_MACHINE_REPORTED_FOR = timedelta(minutes=10)


class MachineIdentity(Struct, frozen=True, kw_only=True, gc=False):
    """The UUID in a machine's firmware (SMBIOS), and the permanent MAC addresses of its NICs.

    Each is empty if the machine has none, only a placeholder, or if it could not be read.
    """

    firmware_uuid: str = ""
    macs: tuple[str, ...] = ()

    @property
    def is_empty(self) -> bool:
        return not (self.firmware_uuid or self.macs)


class MachineEvidence(Struct, frozen=True, kw_only=True):
    """What an agent knows about its machine; all but ``identity`` is from its state.

    ``earlier_boots`` are the IDs of the boots that ran on this hardware. ``last_session`` is the
    boot in which the state's last session began; empty if that was on other hardware, or unknown.
    """

    identity: MachineIdentity
    earlier_boots: tuple[str, ...] = ()
    last_session: str = ""


class OtherMachine(Struct, frozen=True, kw_only=True, gc=False):
    """A machine that uses a node's certificate, and is not the one that counts as the node.

    `running_guests` is the number of VMs that it runs. `identical`: it was up at the same time as
    the node's machine and has the same hardware identity, as a cloned virtual machine may.
    """

    address: str
    boot_id: str
    identity: MachineIdentity | None = None
    running_guests: int = 0
    identical: bool = False
    since: datetime
    seen_at: datetime

    def is_recent(self, now: datetime) -> bool:
        return now - self.seen_at < OTHER_MACHINE_REPORTED_FOR


def is_same_hardware(one: MachineIdentity, other: MachineIdentity) -> bool:
    """Return whether two identities prove to be one machine's; empty ones prove nothing.

    Whole series of boards share a UUID, so one MAC address must match too, if there are any; the
    other NICs may have been replaced. Without a UUID, NICs may only have been added or removed.
    """
    macs, other_macs = set(one.macs), set(other.macs)
    if one.firmware_uuid and other.firmware_uuid:
        has_same_nic = bool(macs & other_macs) or not (macs or other_macs)
        return one.firmware_uuid == other.firmware_uuid and has_same_nic
    return bool(macs and other_macs) and (macs <= other_macs or other_macs <= macs)
