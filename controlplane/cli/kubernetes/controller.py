"""Runs the passes: lists each kind, compares, and gives the objects that differ to workers.

Each kind has its own thread and workers, and each object its own back-off, so that a slow or
invalid object delays no other.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus

from msgspec import Struct

from controlplane.cli.kubernetes.kube_api import KubeApi, KubeError, place_of
from controlplane.cli.kubernetes.lease import Lease, NotActive
from controlplane.cli.kubernetes.names import RESOURCE_KINDS, Settings
from controlplane.cli.kubernetes.nodes import Nodes
from controlplane.cli.kubernetes.resources import Resources
from controlplane.cli.kubernetes.services import Services
from controlplane.cli.kubernetes.task import (
    Mode,
    NeedsWorker,
    Reconciler,
    Refused,
    Task,
    reason_and_message,
)
from controlplane.cli.kubernetes.tenant import Tenant
from sdk.errors import ClientError
from sdk.objects import Fields
from sdk.transport import Transport

log = logging.getLogger("novacron_kubernetes")

PERIOD_S = 5.0
# For each kind. All together stay within an account's burst of requests.
WORKERS = 16
# Each waits for a worker in a thread; further objects wait for a later pass.
JOBS_MAX = 500
BACKOFF_MAX_S = 60.0
# Kubernetes deletes an Event after an hour.
EVENT_PERIOD_S = 1800.0


class _Failure(Struct, frozen=True, kw_only=True):
    """An object has failed ``count`` times in a row while its owner asked for ``request``."""

    request: object
    count: int
    retry_at_s: float
    message: str
    announced_at_s: float


def _request_of(item: Fields) -> object:
    """Return the part of an object whose change ends its back-off."""
    metadata = item["metadata"]
    return item.get("spec"), metadata.get("annotations"), metadata.get("deletionTimestamp")


def reconcilers_for(settings: Settings) -> list[Reconciler]:
    kinds = RESOURCE_KINDS if settings.namespaces else ()
    return [Nodes(settings), Services(settings), *(Resources(settings, kind) for kind in kinds)]


class Loop:
    """Reconciles one kind. ``guard`` raises NotActive while the controller must not write."""

    def __init__(
        self,
        reconciler: Reconciler,
        kube: KubeApi,
        transport: Transport,
        guard: Callable[[], None],
        period_s: float = PERIOD_S,
    ) -> None:
        self.reconciler = reconciler
        self._kube = kube
        self._transport = transport
        self._guard = guard
        self._period_s = period_s
        self._workers = threading.Semaphore(WORKERS)
        # Both by UID.
        self._jobs: dict[str, threading.Thread] = {}
        self._failures: dict[str, _Failure] = {}

    def run(self, stop: threading.Event) -> None:
        said = ""
        while not stop.is_set():
            problem, pause_s = "", self._period_s
            try:
                self._guard()
                self.run_pass()
            except NotActive:
                pause_s /= 10
            except ClientError as error:
                problem = str(error)
            except Exception:
                log.exception("the pass over %ss has failed", self.reconciler.kind)
            if problem and problem != said:
                log.warning("no %s is reconciled: %s", self.reconciler.kind, problem)
            said = problem
            stop.wait(pause_s)

    def run_pass(self) -> int:
        """Return how many objects were given to workers. Raises ClientError."""
        # Before the lists are read, which may be older than these jobs' writes.
        self._jobs = {uid: job for uid, job in self._jobs.items() if job.is_alive()}
        items, tenant = self._lists()
        now_s, before = time.monotonic(), len(self._jobs)
        uids = {item["metadata"]["uid"]: item for item in items}
        for uid in self._failures.keys() - uids.keys():
            self._failures.pop(uid, None)
        for uid, item in uids.items():
            failure = self._failures.get(uid)
            waits = failure and now_s < failure.retry_at_s and failure.request == _request_of(item)
            if uid in self._jobs or waits or len(self._jobs) >= JOBS_MAX:
                continue
            try:
                self.reconciler.reconcile(self._task(item, Mode.COMPARE, tenant, log.info))
                self._failures.pop(uid, None)
            except Exception:  # A worker meets any error again, and reports it.
                # A daemon: the next controller takes up what this one leaves when it ends.
                job = threading.Thread(target=self._queue, args=(item, tenant), daemon=True)
                self._jobs[uid] = job
                job.start()
        return len(self._jobs) - before

    def dry_run(self, say: Callable[[str], None]) -> None:
        """Name the changes of one pass, and what would be refused. Raises ClientError."""
        items, tenant = self._lists()
        for item in items:
            with suppress(NeedsWorker, ClientError):
                self.reconciler.reconcile(self._task(item, Mode.COMPARE, tenant, say))
                continue
            task = self._task(item, Mode.DRY_RUN, tenant, say)
            try:
                self.reconciler.reconcile(task)
            except ClientError as error:
                say(f"{task.title}: refused: {reason_and_message(error)[1]}")

    def await_jobs(self) -> None:
        for job in self._jobs.values():
            job.join()

    def _lists(self) -> tuple[list[Fields], Tenant]:
        """Read Kubernetes first, so that what NovaCron says is newer."""
        items, tenant = self._kube.list(self.reconciler.kind), Tenant(self._transport, self._guard)
        self.reconciler.prepare(items, tenant)
        return items, tenant

    def _task(self, item: Fields, mode: Mode, tenant: Tenant, say: Callable[[str], None]) -> Task:
        return Task(self.reconciler.kind, item, mode, self._kube, tenant, say)

    def _announce(self, change: str) -> None:
        self._guard()
        log.info("%s", change)

    def _queue(self, item: Fields, tenant: Tenant) -> None:
        with self._workers:
            self._work(item, tenant)

    def _work(self, item: Fields, tenant: Tenant) -> None:
        task, uid = self._task(item, Mode.WRITE, tenant, self._announce), item["metadata"]["uid"]
        try:
            self._guard()
            # The job may have waited for a worker, while somebody took a request back.
            now = self._kube.send("GET", place_of(task.kind, item))["metadata"]
            if now["resourceVersion"] == item["metadata"]["resourceVersion"]:
                self.reconciler.reconcile(task)
                self._failures.pop(uid, None)
        except NotActive:
            pass
        except ClientError as error:
            if not (isinstance(error, KubeError) and _has_changed(error, task)):
                self._fail(task, error)
        except Exception as error:
            log.exception("%s cannot be reconciled", task.title)
            self._fail(task, Refused("InternalError", f"{type(error).__name__}: see the log"))

    def _fail(self, task: Task, error: ClientError) -> None:
        uid, request, now_s = task.metadata["uid"], _request_of(task.item), time.monotonic()
        last, (reason, message) = self._failures.get(uid), reason_and_message(error)
        count = last.count + 1 if last and last.request == request else 1
        announced_at_s = last.announced_at_s if last else now_s
        if not last or last.message != message or now_s >= announced_at_s + EVENT_PERIOD_S:
            log.warning("%s: %s", task.title, message)
            task.event(reason, message, is_warning=True)
            announced_at_s = now_s
        self._failures[uid] = _Failure(
            request=request,
            count=count,
            retry_at_s=now_s + min(self._period_s * 2 ** min(count - 1, 16), BACKOFF_MAX_S),
            message=message,
            announced_at_s=announced_at_s,
        )
        with suppress(ClientError):
            self.reconciler.report(task, reason, message)


def _has_changed(error: KubeError, task: Task) -> bool:
    """Return whether a request has failed because the task's own object is changed or gone."""
    is_own = error.path.startswith(place_of(task.kind, task.item))
    return is_own and error.status in (HTTPStatus.CONFLICT, HTTPStatus.NOT_FOUND)


def serve(
    settings: Settings,
    kube: KubeApi,
    transport: Transport,
    lease: Lease,
    stop: threading.Event,
    period_s: float = PERIOD_S,
) -> None:
    """Reconcile while this controller has the Lease, until ``stop`` is set."""
    for reconciler in reconcilers_for(settings):
        loop = Loop(reconciler, kube, transport, lease.check, period_s)
        threading.Thread(target=loop.run, args=(stop,), daemon=True).start()
    lease.keep(stop)
