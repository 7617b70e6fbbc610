"""A node says when an update asks for a reboot."""

from __future__ import annotations

from tests.sim.bench import Bench, run


def test_need_is_reported_within_seconds_and_ends_with_the_boot() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        (node,) = bench.cluster.nodes.values()

        def needs_reboot() -> bool:
            (record,) = bench.judge.replay.nodes.values()
            return record.inventory is not None and record.inventory.needs_reboot

        assert not needs_reboot()
        node.state.needs_reboot = True
        await bench.until(needs_reboot, limit_s=3)
        node.lose_power()
        node.boot()
        await bench.until(lambda: not needs_reboot(), limit_s=30)

    run(story, nodes=1)
