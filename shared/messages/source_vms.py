"""Describes the VMs of an import source, in the same terms whatever runs them there.

The program that a vault sends to the source makes these of the definitions that it finds. Nothing
in them is trusted: a source may be broken, or not ours.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from shared.parts.hardware import DiskBus, NicModel
from shared.parts.live.changes import Link
from shared.parts.spec_parts import Firmware
from shared.text.open_enum import OpenEnum

# The ``kind`` of disks without a definition. The key of several that make one VM has their paths,
# with the separator between them.
BARE_DISK = "disk"
KEY_SEPARATOR = "//"
# Codes of obstacles that only endanger a rollback. A user may accept them.
START_RISKS = ("cannot_start", "may_not_start")
# Begins the loss that a vault reports for each disconnected NIC: 0.7 does not know its ``link``.
LINK_LOSS = "the disconnected state of NIC"


class OldPower(OpenEnum):
    """``running`` covers every state that is not definitely off, such as shutting down.

    ``unknown``: the source cannot be queried, as with files, or the VM has left that host.
    """

    RUNNING = "running"
    PAUSED = "paused"
    OFF = "off"
    UNKNOWN = "unknown"


class OldGuest(Struct, frozen=True, kw_only=True, gc=False):
    """The state of a VM at its source.

    ``locked``: it has the lock that an import sets. ``stamp`` changes with every start of the
    guest, and for files with every write; locks and shutdowns leave it as it is. ``autostart``:
    the lock takes that from it, and the unlocking has to give it back. ``by_hand`` says why only
    a person can shut it down. ``lockless``: its source cannot lock it, and so off is enough.
    """

    power: OldPower
    locked: bool = False
    stamp: str = ""
    autostart: bool = False
    by_hand: str = ""
    lockless: bool = False


class FoundDisk(Struct, frozen=True, kw_only=True, gc=False):
    """``ref`` is its name in the definition, such as scsi0, and ``place`` its file or volume.

    ``controller`` is what it has there, in the words of that product; ``bus`` is our nearest one.
    ``used_bytes`` is about what a copy has to read; None if that is not known.
    """

    ref: str
    place: str = ""
    format: str = ""
    controller: str = ""
    bus: DiskBus = DiskBus.SATA
    size_bytes: int = 0
    used_bytes: int | None = None


class FoundNic(Struct, frozen=True, kw_only=True, gc=False):
    """``card`` is its model in the words of that product; ``model`` is our nearest one.

    ``network`` is its bridge or port group, with a VLAN as in vmbr0.20. ``guest_name`` is what
    Linux calls it there, if its place tells; with ``slot`` it has that name here, too. ``link``
    is the state that it would have there at the VM's next start.
    """

    card: str = ""
    model: NicModel = NicModel.E1000E
    network: str = ""
    mac: str = ""
    slot: int | None = None
    guest_name: str = ""
    link: Link = "up"


class Loss(Struct, frozen=True, kw_only=True, gc=False):
    """Something that is not imported, and what that means for the guest."""

    what: str
    means: str


class Obstacle(Struct, frozen=True, kw_only=True, gc=False):
    """Why a VM cannot be imported; ``message`` has the cause and what to do."""

    code: str
    message: str


class FoundVm(Struct, frozen=True, kw_only=True, gc=False):
    """``key`` tells it from all others of its source: an id, a UUID or a relative path.

    ``kind`` is the form of its definition, such as OVA. Bare disks have no ``vcpus`` and no
    ``memory_mib``; ``sockets`` is 0 if it is not known. ``disks`` are in their boot order.
    ``guessed`` has "firmware" and "system" if only a partition table tells them. ``uuid`` is the
    one that its guest sees. ``uefi_variables`` are compressed as a VM's record has them; empty if
    they cannot come over. ``tpm_state`` is swtpm's file, with the guest's keys: never show it.

    With ``obstacles``, all the rest may be missing.
    """

    key: str
    name: str
    kind: str = ""
    guest: OldGuest = OldGuest(power=OldPower.UNKNOWN)
    vcpus: int = 0
    sockets: int = 0
    cpu: str = ""
    memory_mib: int = 0
    firmware: Firmware = Firmware.BIOS
    windows: bool = False
    guessed: tuple[str, ...] = ()
    template: bool = False
    uuid: str = ""
    uefi_variables: bytes = b""
    tpm_state: bytes = b""
    disks: tuple[FoundDisk, ...] = ()
    nics: tuple[FoundNic, ...] = ()
    losses: tuple[Loss, ...] = ()
    obstacles: tuple[Obstacle, ...] = ()
    # In vSphere's inventory.
    path: str = ""

    def __repr__(self) -> str:
        return f"FoundVm(key={self.key!r}, name={self.name!r}, …)"


def without_start_risks(found: FoundVm) -> FoundVm:
    obstacles = tuple(one for one in found.obstacles if one.code not in START_RISKS)
    return replace(found, obstacles=obstacles)


def keys_in(key: str) -> list[str]:
    """Return the keys of the bare disks that a key joins; for any other key, only that."""
    return key.split(KEY_SEPARATOR)
