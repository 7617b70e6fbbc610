"""Reads the journals of machines during a story, and finds AppArmor's refusals in them."""

from __future__ import annotations

import re
from pathlib import Path

from tests.machines.emulator import Machine

# The kernel logs nothing for libvirt's `deny` rules: those show only in libvirtd's errors.
# "cannot unlink" is the NFS server's refusal, which `agent/libvirt/storage/unlink.py` explains.
_REFUSAL = re.compile(
    r'^.*(?:apparmor="DENIED"'
    r"|libvirtd\[\d+\]: (?!cannot unlink).*(?:Permission denied|AppArmor)).*$",
    re.MULTILINE,
)
_READ = "journalctl --sync; journalctl --quiet --cursor-file=/var/tmp/story.cursor"


class Journals:
    """Appends each machine's messages to a file in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._refusals: list[str] = []

    def read(self, machine: Machine) -> None:
        """Fetch what a machine has logged since the last call, also in an earlier story."""
        text = machine.run(_READ)
        with (self._directory / f"{machine.name}.log").open("a") as log:
            log.write(text)
        self._refusals += _REFUSAL.findall(text)

    def take_refusals(self) -> list[str]:
        """Return the refusals that were read, except the first of a merge, and forget them.

        libvirt's profile denies a running guest most merges, and only an attempt shows that.
        """
        refusals, self._refusals = self._refusals, []
        merge = next((line for line in refusals if "'block-commit'" in line), None)
        if merge is not None:
            refusals.remove(merge)
        return refusals
