"""Takes the state of a guest's TPM 2.0 from swtpm's files."""

import struct
from typing import Callable

from vault.importer.formats import losses
from vault.importer.formats.described import Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import Draft

# The size of Proxmox VE's volume. The state moves within it when it grows.
VOLUME_BYTES = 4 * 1024 * 1024
# As in shared/parts/tpm.py.
STATE_BYTES_MAX = 192 * 1024
# swtpm's single-file format: its magic, then offset and length of the permanent state.
_VOLUME = struct.Struct("<8s4xII")
_VOLUME_MAGIC = b"nilmptws"
# swtpm's flags and total length, then libtpms's magic and the oldest format that can read it.
_STATE = struct.Struct(">4xHI8xIH")
_TPM2_MAGIC = 0xAB364723
_ENCRYPTED = 0x03
# That of libtpms 0.9, which Debian 12 and 13 have.
_FORMAT_MAX = 3


def take_state(draft: Draft, read: Callable[[], Disk]) -> None:
    """Put the state into a draft, or else the loss. ``read`` must ask for ``VOLUME_BYTES``."""
    try:
        state = read().start
    except Unfit as error:
        draft.lose(losses.TPM_STATE.of(error.message.rpartition(": ")[0] or error.message))
        return
    if state.startswith(_VOLUME_MAGIC) and len(state) >= _VOLUME.size:
        _, offset, length = _VOLUME.unpack_from(state)
        state = state[offset : offset + length]
    cause = _why_unusable(state)
    if cause:
        draft.lose(losses.TPM_STATE.of(cause))
    else:
        draft.tpm_state = state


def _why_unusable(state: bytes) -> str:
    if len(state) < _STATE.size or not any(state[: _STATE.size]):
        return "its state is empty, or on storage where it cannot be read"
    flags, length, magic, oldest_format = _STATE.unpack_from(state)
    if length != len(state) or length > STATE_BYTES_MAX:
        return "its state is damaged"
    if flags & _ENCRYPTED:
        return "its state is encrypted"
    if magic != _TPM2_MAGIC:
        return "it is not version 2.0"
    return "its state needs libtpms 0.10 or newer" if oldest_format > _FORMAT_MAX else ""
