"""Replicates the one VM that has a local disk to another node."""

from __future__ import annotations

from shared.records.standbys import StandbySeries
from standalone.demo.builder import Builder, Step


async def _create(builder: Builder) -> None:
    await builder.post(
        "/standbys", name="shop-db", vm="shop-db-1", every_s=300, on_node_loss="restart"
    )
    await builder.wait_for(
        "the first standby copy",
        lambda: any(stored.record.copies for stored in builder.state.all_of(StandbySeries)),
    )


STEPS = (Step(0.005, _create),)
