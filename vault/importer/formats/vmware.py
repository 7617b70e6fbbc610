"""Holds VMware's rules for what a guest sees, which its .vmx files and its OVFs share."""

from typing import Optional, Tuple

from vault.importer.formats.definition_text import number
from vault.importer.formats.draft import Draft

_SWAPS_UUID_FROM_VERSION = 13


def slot_and_name(pci_slot_number: str) -> Tuple[Optional[int], str]:
    """Return the slot after which Linux names a card, and that name.

    The bits above the tenth count the functions of a bridge, each with the next slot number: the
    card at 1184 is ens161.
    """
    function, first = divmod(number(pci_slot_number), 1024)
    return (first + function, f"ens{first + function}") if first and function < 8 else (None, "")


def set_uuid(draft: Draft, text: str, hardware_version: int, new_smbios: str) -> None:
    """``new_smbios`` is the setting acpi.smbiosVersion2.7, by which people keep the old order."""
    is_new = hardware_version >= _SWAPS_UUID_FROM_VERSION and new_smbios.lower() != "false"
    draft.set_uuid(text, swapped=is_new)


def set_system(draft: Draft, guest_os: str) -> None:
    """``guest_os`` is a name such as windows2019srv-64 or arm-ubuntu-64."""
    name = guest_os.lower()
    draft.windows = name.startswith(("win", "longhorn"))
    if name.startswith("arm") or name.endswith("arm64"):
        draft.check_architecture("ARM")
