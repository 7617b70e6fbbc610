"""A real vault whose target is copied to the tests' radosgw; use it within ``Gateway.entered``."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from shared.messages.buckets import BucketKey, CopiedBackups, CopyChecked, ReadCopy, SetCopy
from shared.messages.vault import MakeTarget, ReadStatus, TargetMade, VaultStatus
from shared.parts.cluster.buckets import BucketPlace, CopyState
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.radosgw import ENDPOINT, VAULT_KEY
from tests.vault.saving import TARGET, VM
from tests.vault.vault_process import NAME, WORK_LIMIT_S, VaultProcess, running_vault
from tests.worlds.agent.relay_world import Certificates

KEY = BucketKey(**VAULT_KEY._asdict())


class CopiedVault:
    def __init__(self, vault: VaultProcess, directory: Path) -> None:
        self.vault, self.directory, self.target = vault, directory, directory / "backups"
        made = vault.call(MakeTarget(target=TARGET, url=str(self.target)), TargetMade)
        self.passphrase = made.passphrase
        self.place = BucketPlace(url="", endpoint=ENDPOINT)

    def copy_to(self, url: str, mib_per_s: int = 0) -> CopyChecked:
        self.place = BucketPlace(url=url, endpoint=ENDPOINT)
        asked = SetCopy(target=TARGET, vault=NAME, place=self.place, key=KEY, mib_per_s=mib_per_s)
        return self.vault.call(asked, CopyChecked)

    def state(self) -> CopyState:
        (target,) = self.vault.call(ReadStatus(), VaultStatus).targets
        assert target.copy is not None
        return target.copy

    def off_site(self) -> tuple[str, ...]:
        """Return the VM's backups that the vault reports as whole in the bucket."""
        return self.vault.call(ReadCopy(target=TARGET), CopiedBackups).backups.get(VM, ())

    def until_off_site(self, *backups: str, limit_s: float = WORK_LIMIT_S) -> None:
        """Return once the bucket has exactly these backups, and nothing waits for an upload."""

        def is_done() -> bool:
            return self.off_site() == backups and self.state().pending_bytes == 0

        try:
            wait_until(is_done, f"the bucket to have {backups}", limit_s=limit_s)
        except LabError as error:
            raise LabError(f"{error}: it has {self.off_site()}, {self.state()}") from None


@contextlib.contextmanager
def copied_vault(directory: Path) -> Iterator[CopiedVault]:
    with running_vault(directory, Certificates(directory)) as vault:
        yield CopiedVault(vault, directory)
