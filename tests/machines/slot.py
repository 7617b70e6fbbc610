"""Holds a lab slot for machines: its supervisor, and a network namespace without a route out."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab import machine, network
from tests.lab.containers.full_node import KEY_FILE
from tests.lab.layout import SHARED_POOL_DIR, STATE_DIR
from tests.lab.link import SupervisorLink
from tests.lab.own_network import network_of, own_network
from tests.lab.state import SUPERVISOR
from tests.machines.emulator import GATEWAY

# Tells these labs from others, which are never removed to make way.
_MARKER = STATE_DIR / "machines"


class Slot:
    """Its lab ends with this process, unless ``keep`` is set."""

    def __init__(self, *, keep: bool = False) -> None:
        self.link = SupervisorLink()
        self._keep = keep

    @property
    def is_running(self) -> bool:
        return _MARKER.exists() and self.link.lives(SUPERVISOR)

    def create(self, key_file: Path) -> None:
        """Replace the slot's machines with an empty network. Raises LabError for another lab."""
        self.clear()
        with own_network():
            machine.claim(self.link, print)
            _MARKER.touch()
            network.create_bridges(replicas=1)
            network.add_address(GATEWAY)
        SHARED_POOL_DIR.mkdir(mode=0o711)
        KEY_FILE.parent.mkdir(mode=0o700)
        shutil.copy(key_file, KEY_FILE)
        shutil.copy(key_file.with_suffix(".pub"), KEY_FILE.with_suffix(".pub"))
        if self._keep:
            self.link.detach()
            self.link.forget()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move this thread, and all that it starts, into the machines' network."""
        with network_of(self.link.pid_of(SUPERVISOR)):
            yield

    def clear(self) -> None:
        if _MARKER.exists():
            machine.clear(self.link)

    def close(self) -> None:
        if not self._keep:
            self.clear()
