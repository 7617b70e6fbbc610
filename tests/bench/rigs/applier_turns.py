"""Runs the applier bench's turns in a child process, with this release or the previous one.

Both children have an etcd of their own, and only one of them works at a time.
"""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests import previous_release

CHECKOUT = Path(previous_release.__file__).parent.parent


@contextmanager
def turns_of(source: Path) -> Iterator[Callable[[], float]]:
    """Yield a function that runs one turn with a source tree, and returns its keys per second."""
    environment = previous_release.environment(source) | {"PYTHONPATH": f"{source}:{CHECKOUT}"}
    with subprocess.Popen(
        [sys.executable, "-m", __name__],
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as child:

        def read() -> str:
            assert child.stdout is not None
            return child.stdout.readline()

        def turn() -> float:
            print(file=child.stdin, flush=True)
            return float(read())

        assert Path(read().strip()).is_relative_to(source), "the child runs that tree's applier"
        yield turn


async def _serve() -> None:
    """Run one turn for each line of input."""
    from controlplane.store import applier
    from tests.bench.bench_applier import writing
    from tests.contract.store.etcd_process import EtcdCluster

    with EtcdCluster(1) as cluster:
        async with writing(cluster) as writer:
            await writer.turn(applier.GROUP_WRITES_MAX)
            gc.collect()
            gc.freeze()
            print(applier.__file__, flush=True)
            # Blocks the loop, so that no background work runs in the other child's turn.
            while sys.stdin.readline():
                print(await writer.turn(applier.GROUP_WRITES_MAX), flush=True)


if __name__ == "__main__":
    asyncio.run(_serve())
