"""Decodes what an importer answers. A source may be hostile, so types and sizes are checked."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Raw, Struct

from shared.messages.source_calls import GuestsSeen, VmsFound
from shared.messages.source_vms import FoundVm, Obstacle, OldGuest

VMS_MAX = 10000
# Of disks, cards, losses and obstacles of one VM.
ITEMS_MAX = 256
TEXT_CHARACTERS_MAX = 4096
STAMP_CHARACTERS_MAX = 256
UEFI_BYTES_MAX = 1024 * 1024
NUMBER_MAX = 1 << 62


class _Listing(Struct):
    vms: list[Raw]


class _Guests(Struct):
    guests: dict[str, OldGuest]


class _Named(Struct):
    key: str


def decode_vms(body: bytes) -> VmsFound:
    """Return the VMs; one whose description is faulty has that as obstacle. Raises ValueError."""
    listing = msgspec.json.decode(body, type=_Listing).vms
    if len(listing) > VMS_MAX:
        raise ValueError(f"it has more than {VMS_MAX} VMs")
    vms = tuple(_decode_vm(each) for each in listing)
    if len({vm.key for vm in vms}) < len(vms):
        raise ValueError("two VMs have the same key")
    return VmsFound(vms=vms)


def decode_guests(body: bytes, keys: tuple[str, ...]) -> GuestsSeen:
    """Raises ValueError."""
    guests = msgspec.json.decode(body, type=_Guests).guests
    if not guests.keys() <= set(keys):
        raise ValueError("it describes a VM that was not requested")
    return GuestsSeen(guests={key: _checked(guest) for key, guest in guests.items()})


def _decode_vm(raw: Raw) -> FoundVm:
    try:
        vm: FoundVm = _checked(msgspec.json.decode(raw, type=FoundVm))
    except ValueError as error:
        key = _checked(msgspec.json.decode(raw, type=_Named).key)
        message = _checked(f"its description is invalid: {str(error)[:200]}")
        return FoundVm(key=key, name=key, obstacles=(Obstacle(code="unreadable", message=message),))
    return vm


def _checked(value: Any) -> Any:
    """Return a value without characters that could steer a terminal. Raises ValueError."""
    if isinstance(value, OldGuest) and len(value.stamp) > STAMP_CHARACTERS_MAX:
        raise ValueError("a stamp is too long")
    if isinstance(value, Struct):
        fields = msgspec.structs.asdict(value)
        return type(value)(**{name: _checked(each) for name, each in fields.items()})
    limits: dict[type, int] = {str: TEXT_CHARACTERS_MAX, bytes: UEFI_BYTES_MAX, tuple: ITEMS_MAX}
    if type(value) in limits and len(value) > limits[type(value)]:
        raise ValueError("a string or a list is too long")
    if type(value) is tuple:
        return tuple(_checked(each) for each in value)
    if type(value) is str:
        return "".join(" " if _is_control(each) else each for each in value)
    if type(value) is int and not 0 <= value <= NUMBER_MAX:
        raise ValueError("a number is out of range")
    return value


def _is_control(character: str) -> bool:
    return character < " " or "\x7f" <= character <= "\x9f"
