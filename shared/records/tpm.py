"""Records the current and the earlier states of a VM's TPM, outside the VM's own record."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct

from shared.model import Record
from shared.parts.tpm import EncryptedFirmware, EncryptedTpm

# Long enough for a guest that is rarely started to show that it needs its old keys.
RETAINED_FOR = timedelta(days=30)


class RetainedTpm(Struct, frozen=True, kw_only=True, gc=False):
    """A state that was replaced; ``id`` is that of its ``SavedFirmware``."""

    id: str
    digest: str
    reason: str
    replaced_at: datetime


class TpmVersion(Struct, frozen=True, kw_only=True, gc=False):
    """A state; a node's file is at least as new if a guest of ``generation`` or later wrote it.

    Without a ``state`` the TPM is new, unless a guest has ``used`` it: then its state is missing.
    ``fallback`` is the guest's state before this one, in case swtpm cannot load this one.
    ``instead_of`` is the id of the saved state that swtpm rejected, until a guest runs on this one.
    """

    state: EncryptedTpm | None = None
    generation: int = 0
    used: bool = False
    saved_at: datetime | None = None
    fallback: EncryptedTpm | None = None
    instead_of: str = ""

    @property
    def digest(self) -> str:
        return "" if self.state is None else self.state.digest

    @property
    def is_new(self) -> bool:
        return self.state is None and not self.used

    @property
    def is_missing(self) -> bool:
        return self.state is None and self.used


class TpmState(Record, frozen=True, kw_only=True):
    """The TPM of the VM with this id. ``number`` grows with each change of the ``current`` state.

    ``previous`` is from before the last replacement, in case its disk change is refused.
    """

    number: int = 0
    current: TpmVersion = TpmVersion()
    previous: TpmVersion | None = None
    retained: tuple[RetainedTpm, ...] = ()


class SavedFirmware(Record, frozen=True, kw_only=True):
    """The TPM state and UEFI variables of one moment; the id follows from these and the VM."""

    vm: str
    firmware: EncryptedFirmware
