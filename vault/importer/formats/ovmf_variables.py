"""Takes a guest's UEFI variables from the file in which OVMF keeps them."""

import zlib
from typing import Callable

from vault.importer.formats import losses
from vault.importer.formats.described import Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import Draft

# The size for firmware of 4 MiB, which nodes have. A volume that holds them may be larger.
STORE_BYTES = 540672
# As in shared/firmware/variable_store.py.
PACKED_BYTES_MAX = 48 * 1024


def take_variables(draft: Draft, read: Callable[[], Disk]) -> None:
    """Put the variables into a draft, or else the loss. ``read`` must ask for ``STORE_BYTES``."""
    try:
        store = read().start
    except Unfit as error:
        draft.lose(losses.UEFI_VARIABLES.of(error.message.rpartition(": ")[0] or error.message))
        return
    packed = zlib.compress(store)
    if store[40:44] != b"_FVH":
        cause = "they are empty, or on storage where they cannot be read now"
    elif len(store) != STORE_BYTES or int.from_bytes(store[32:40], "little") != STORE_BYTES:
        cause = "they are not from 4 MiB OVMF firmware"
    elif len(packed) > PACKED_BYTES_MAX:
        cause = "there are too many"
    else:
        draft.uefi_variables = packed
        return
    draft.lose(losses.UEFI_VARIABLES.of(cause))
