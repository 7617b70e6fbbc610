"""Runs the work on VMs: a worker takes a VM's key from the queue, and repeats work that failed."""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping

from agent.definition import has_ovn_nics
from agent.hypervisor.pools import NodePools
from agent.workqueue import WorkQueue
from shared.errors import NovacronError, StaleRevision, StaleTerm
from shared.messages.protocol import Desired
from shared.runtime.retry import Backoff
from shared.runtime.tracing import bound

log = logging.getLogger(__name__)

# libvirt takes this many requests at once on one connection.
WORKERS = 5
# While Open vSwitch is dead or hangs, libvirt holds a domain for 5 s for each overlay NIC that it
# removes, also when the guest ends by itself. A slow Ceph holds each call for up to 10 s. The
# remaining workers are left to the other VMs.
SLOW_WORKERS_MAX = 3
# While libvirtd is away it is retried soon: guests may have ended meanwhile.
RETRY_BACKOFF = Backoff(first_s=0.5, cap_s=5.0)


class VmWorkers:
    """``desired`` and ``log_fields`` are the reconciler's own, by the ids of VMs."""

    def __init__(
        self,
        queue: WorkQueue,
        desired: Mapping[str, Desired],
        log_fields: Mapping[str, dict[str, str]],
        reconcile: Callable[[Desired], Awaitable[None]],
        rng: random.Random,
        pools: NodePools,
    ) -> None:
        self._pools = pools
        self._queue = queue
        self._desired = desired
        self._log_fields = log_fields
        self._reconcile = reconcile
        self._rng = rng
        self._retries: dict[str, Iterator[float]] = {}
        queue.limit(self._may_be_slow, SLOW_WORKERS_MAX)

    async def run(self) -> None:
        """Be one worker until cancelled."""
        while True:
            vm_id = await self._queue.take()
            with bound(vm=vm_id, **self._log_fields.get(vm_id, {})):
                await self._process(vm_id)

    def _may_be_slow(self, vm_id: str) -> bool:
        """Migrations are few, and a guest may be paused until their next step: they never wait."""
        desired = self._desired.get(vm_id)
        if desired is None or desired.migration is not None:
            return False
        return has_ovn_nics(desired) or any(
            self._pools.is_ceph(disk.pool) for disk in desired.spec.disks
        )

    async def _process(self, vm_id: str) -> None:
        try:
            desired = self._desired.get(vm_id)
            if desired is not None:
                await self._reconcile(desired)
            self._retries.pop(vm_id, None)
        except (StaleTerm, StaleRevision) as stale:
            log.warning("%s: refused: %s", vm_id, stale)
        except NovacronError as error:
            self._try_again(vm_id, error)
        finally:
            self._queue.done(vm_id)

    def _try_again(self, vm_id: str, error: NovacronError) -> None:
        delays = self._retries.get(vm_id)
        if delays is None:
            delays = self._retries.setdefault(vm_id, RETRY_BACKOFF.delays(self._rng))
        log.warning("%s: will be retried: %s", vm_id, error)
        self._queue.add_after(vm_id, next(delays))
