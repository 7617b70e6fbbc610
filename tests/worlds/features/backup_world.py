"""A cluster in memory with a vault that a test scripts."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from shared.errors import Unavailable
from shared.messages.source_calls import ListVms, VmsFound
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    FoundSeries,
    MakeTarget,
    ReadStatus,
    TargetAdopted,
    TargetMade,
    TargetState,
    VaultAnswer,
    VaultRequest,
    VaultStatus,
)
from shared.records.backups import Vault
from tests.worlds.api.world import BORN, World
from tests.worlds.samples.imports import FOUND

PASSPHRASE = "seven wet owls"


class ScriptedVault:
    """Answers as a vault with the backups ``found``; ``asked`` are the requests."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, VaultRequest]] = []
        self.found: tuple[FoundSeries, ...] = ()
        self.targets: tuple[TargetState, ...] = ()
        self.refuses: Callable[[VaultRequest], Exception | None] = lambda request: None

    async def __call__(
        self, vault: Vault, request: VaultRequest, limit_s: float = 10.0
    ) -> VaultAnswer:
        self.asked.append((vault.name, request))
        if (refusal := self.refuses(request)) is not None:
            raise refusal
        match request:
            case MakeTarget():
                return TargetMade(passphrase=PASSPHRASE)
            case AdoptTarget():
                return TargetAdopted(series=self.found)
            case ReadStatus():
                return VaultStatus(version="", at=BORN, min_age_days=0, targets=self.targets)
            case ListVms():
                return VmsFound(vms=(FOUND,))
        return Accepted()


def is_away(_: VaultRequest) -> Exception:
    return Unavailable("vault 'cellar' cannot be reached")


def world_with_vault(*names: str) -> tuple[World, ScriptedVault]:
    """Return a cluster with vaults of these names, by default one."""
    world, vault = World(), ScriptedVault()
    world.context = replace(world.context, vaults=vault)
    for number, name in enumerate(names or ("cellar",), start=1):
        record = Vault(
            id=f"vault-{number}", name=name, created_at=BORN, address=f"10.0.0.{number}:8446"
        )
        world.state.put(record, world.state.revision)
    return world, vault
