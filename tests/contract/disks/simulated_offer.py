"""A simulated node, and a disk that a vault offers it."""

from __future__ import annotations

from collections.abc import Mapping

from agent.hypervisor.restores import Export
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from agent.simulated.restores import SimulatedExports
from shared.errors import Unauthenticated
from shared.messages.vault import VaultPlace
from shared.parts.attachments import PoolFile
from shared.runtime.clock import SystemClock

PLACE = VaultPlace(name="v1", address="v1:8446")


class SimulatedWorld:
    blocks: Mapping[int, int] = {0: 7, 900: 8}

    def __init__(self) -> None:
        self.state = SimulatedNodeState(simulated_facts())
        self.state.fabric.vaults = self
        self.driver = SimulatedDriver(self.state, SystemClock())
        self.source = Export("", "root")

    async def connect(self) -> None:
        exports = SimulatedExports(self.state.fabric, self.state.address)
        self.source = Export(await exports.open("relay", PLACE, "token"), "root")

    def has_all(self, file: PoolFile) -> bool:
        return self.state.storage.read(file) == self.blocks

    def cut(self) -> None:
        self.state.fabric.exports.clear()

    def fetch(self, place: VaultPlace, token: str) -> Mapping[int, int]:
        if (place, token) != (PLACE, "token"):
            raise Unauthenticated("the vault does not know the token")
        return self.blocks

    def save(self, *arguments: object) -> None:  # type: ignore[override]
        """Take no backup here."""
