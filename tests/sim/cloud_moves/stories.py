"""Makes tests of stories, and has the stories that planted bugs need, too."""

from __future__ import annotations

import asyncio

from tests.sim.cloud_moves.bench import MoveBench, run


def story(tell):
    def test() -> None:
        run(tell)

    test.__name__ = tell.__name__
    return test


def once(name: str, fault: str, times: int = 1):
    left = [fault] * times
    return lambda call: left.pop() if call == name and left else None


async def lose_both_answers(bench: MoveBench):
    """The second request arrives, but no listing shows its instance."""
    faults = ["lost", "unsent"]
    bench.fault_of = lambda call: faults.pop() if call == "create" and faults else None
    bench.cloud.unlisted = {f"i-{number:017x}" for number in range(9)}
    return await bench.done(bench.migrate(), "failed")


async def leave_a_stray_snapshot(bench: MoveBench) -> None:
    await bench.done(bench.migrate())
    bench.fault_of = once("snapshot_disks", "lost")
    await bench.done(bench.copy_home(), "failed")
    await asyncio.sleep(150)
