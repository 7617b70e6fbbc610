"""Carries out the requests for import sources, each as a job with an ssh connection of its own.

For one VM, only the newest request acts. The vault stores the highest ``decided``, refuses lower
ones, and ends the job of an earlier request. The importer takes the VM's mutex at the source and
then asks whether it may go on; an ended job never says yes. So when a request is answered, each
earlier one has been carried out already, or never will be. The vault repeats nothing by itself.
"""

from __future__ import annotations

import logging
import threading
from concurrent.futures import Future
from concurrent.futures import TimeoutError as NoResultYet
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from shared.errors import (
    NovacronError,
    Overloaded,
    SourceFailed,
    SourceUnreachable,
    StateConflict,
    Unavailable,
)
from shared.messages.source_calls import (
    Decided,
    GuestsSeen,
    InspectGuests,
    ListVms,
    LockGuest,
    ReadHostKey,
    ReleaseGuest,
    ShutDownGuest,
    SourceAnswer,
    VmsFound,
)
from shared.messages.source_vms import OldGuest, OldPower
from shared.messages.vault import CheckCloud
from shared.runtime.clock import Clock
from vault.engine.faults import Fault
from vault.engine.order_types import Route
from vault.engine.source_connection import UNREACHABLE, SourceConnection, printable
from vault.engines import ANSWER_LIMIT_S
from vault.importer import frames
from vault.source_answers import decode_guests, decode_vms
from vault.source_files import KnownVm, SourceFiles
from vault.source_routes import SourceRoutes

log = logging.getLogger(__name__)

JOBS_MAX = 64
# Longer than an importer waits for the VM's lock, and then for a guest to start.
JOB_LIMIT_S = 180.0
# A caller asks again at once. An answer that is older says too little about the present.
RESULT_TTL_S = 15.0

SourceRequest = ListVms | InspectGuests | ShutDownGuest | LockGuest | ReleaseGuest
JobRequest = ReadHostKey | CheckCloud | SourceRequest


class _Job:
    """``keys`` are the VMs for which its request was decided; most inspections have none."""

    def __init__(self, request: JobRequest) -> None:
        self.request = request
        self.source = request.place.source if isinstance(request, SourceRequest) else ""
        self.decided: Decided | None = getattr(request, "decided", None)
        self.keys = _keys(request) if self.decided is not None else ()
        self.result: Future[SourceAnswer] = Future()
        self.connection: SourceConnection | None = None
        self.ended_s: float | None = None


class Sources:
    """All jobs of a vault; safe to use from several threads."""

    def __init__(self, routes: SourceRoutes, directory: Path, clock: Clock) -> None:
        self._routes = routes
        self._files = SourceFiles(directory)
        self._clock = clock
        self._lock = threading.RLock()
        self._jobs: dict[JobRequest, _Job] = {}

    def answer(self, request: JobRequest) -> SourceAnswer:
        """Answer a request; a repeated one joins the job of the first. Raises NovacronError."""
        route = self._routes.find(request.place) if isinstance(request, SourceRequest) else None
        if isinstance(request, CheckCloud):
            route = self._routes.to_cloud(request.account)
        with self._lock:
            self.clean_up()
            job = self._jobs.get(request) or self._begin(_Job(request), route)
        try:
            job.result.exception(ANSWER_LIMIT_S)
        except NoResultYet:
            raise Unavailable(f"the vault is still waiting for {_url(request)}: retry") from None
        with self._lock:
            if self._jobs.get(request) is job:
                del self._jobs[request]
        return job.result.result()

    def clean_up(self) -> None:
        """Drop the results that nobody has fetched."""
        before_s = self._clock.boottime_s() - RESULT_TTL_S
        with self._lock:
            for request, job in tuple(self._jobs.items()):
                if job.ended_s is not None and job.ended_s < before_s:
                    del self._jobs[request]

    def stop(self) -> None:
        """End all jobs."""
        with self._lock:
            for job in self._jobs.values():
                self._end(job, Unavailable("the vault is stopping"))

    def _begin(self, job: _Job, route: Route | None) -> _Job:
        self._take_over(job)
        # Listings of a source that hangs must not keep an old guest from being started again.
        is_like = [each for each in self._jobs.values() if bool(each.keys) == bool(job.keys)]
        if sum(each.ended_s is None for each in is_like) >= JOBS_MAX:
            raise Overloaded(
                f"the vault already has {JOBS_MAX} pending requests to sources: retry later"
            )
        self._jobs[job.request] = job
        threading.Thread(target=self._run, args=(job, route), daemon=True).start()
        return job

    def _take_over(self, job: _Job) -> None:
        """Make a job the newest for its VMs. Raises StateConflict, Unavailable."""
        if job.decided is None:
            return
        known = {key: self._files.find(job.source, key) for key in job.keys}
        for key, each in known.items():
            if each is not None and each.decided > job.decided:
                raise _superseded(key)
        for other in tuple(self._jobs.values()):
            shared = set(other.keys).intersection(job.keys) if other.source == job.source else ()
            if shared:
                is_earlier = other.decided != job.decided
                again = Unavailable("another request for this VM arrived in the meantime: retry")
                self._end(other, _superseded(min(shared)) if is_earlier else again)
                del self._jobs[other.request]
        for key, each in known.items():
            if each is None or each.decided < job.decided:
                stamp = "" if each is None else each.stamp
                self._files.put(job.source, KnownVm(key=key, decided=job.decided, stamp=stamp))

    def _run(self, job: _Job, route: Route | None) -> None:
        url = _url(job.request)
        late = SourceUnreachable(f"{url} did not respond within {JOB_LIMIT_S:g} s")
        limit = threading.Timer(JOB_LIMIT_S, self._end, (job, late))
        limit.daemon = True
        limit.start()
        try:
            if route is None:
                self._end(job, self._routes.read_host_key(url))
            else:
                self._connect(job, route)
        except Fault as fault:
            kind = SourceUnreachable if fault.code == UNREACHABLE else SourceFailed
            self._end(job, kind(fault.detail))
        except NovacronError as error:
            self._end(job, error)
        except OSError as error:
            self._end(job, Unavailable(f"the vault cannot run ssh: {error}"))
        except Exception as error:
            log.exception("a request for a source failed")
            self._end(job, NovacronError(f"the vault failed: {error!r}"))
        finally:
            limit.cancel()

    def _connect(self, job: _Job, route: Route) -> None:
        connection = SourceConnection(route, _order(job.request))
        try:
            with self._lock:
                if job.result.done():
                    return
                job.connection = connection
            kind, body = connection.receive()
            for _ in job.keys:
                if kind != frames.MAY_I:
                    raise connection.protocol_error("it did not wait for the vault's permission")
                with self._lock:
                    if job.result.done():
                        return
                    connection.send(frames.GO)
                kind, body = connection.receive()
            answer = _decode(connection, job.request, kind, body)
            with self._lock:
                if not job.result.done():
                    self._end(job, self._with_stamps(job.source, answer))
        finally:
            connection.close()

    def _end(self, job: _Job, outcome: SourceAnswer | NovacronError) -> None:
        """End a job and its connection; the first outcome counts."""
        with self._lock:
            if job.result.done():
                return
            job.ended_s = self._clock.boottime_s()
            if job.connection is not None:
                job.connection.end()
            if isinstance(outcome, NovacronError):
                job.result.set_exception(outcome)
            else:
                job.result.set_result(outcome)

    def _with_stamps(self, source: str, answer: VmsFound | GuestsSeen) -> SourceAnswer:
        if isinstance(answer, GuestsSeen):
            guests = answer.guests.items()
            return GuestsSeen(guests={key: self._stamped(source, key, old) for key, old in guests})
        vms = (replace(vm, guest=self._stamped(source, vm.key, vm.guest)) for vm in answer.vms)
        return VmsFound(vms=tuple(vms))

    def _stamped(self, source: str, key: str, guest: OldGuest) -> OldGuest:
        """Return a guest with its last stamp if its host has forgotten that, and keep a new one."""
        known = self._files.find(source, key)
        if known is None or guest.stamp == known.stamp:
            return guest
        if guest.stamp:
            self._files.put(source, replace(known, stamp=guest.stamp))
            return guest
        return guest if guest.power is OldPower.UNKNOWN else replace(guest, stamp=known.stamp)


def _url(request: JobRequest) -> str:
    if isinstance(request, CheckCloud):
        return request.account.url
    return request.url if isinstance(request, ReadHostKey) else request.place.url


def _keys(request: JobRequest) -> tuple[str, ...]:
    if isinstance(request, ReadHostKey | CheckCloud | ListVms):
        return ()
    return request.keys if isinstance(request, InspectGuests) else (request.key,)


def _superseded(key: str) -> StateConflict:
    return StateConflict(f"the vault has received a newer request for the VM {key} of this source")


def _order(request: JobRequest) -> dict[str, Any]:
    """Return the importer's order for a request."""
    match request:
        case CheckCloud():
            return {"do": "check_cloud"}
        case ListVms():
            narrowed = {"folder": request.folder, "at_most": request.at_most}
            purpose = {"for_rollback": request.for_rollback, "uuid": request.uuid}
            return {"do": "list", "wanted": request.wanted, **narrowed, **purpose}
        case InspectGuests():
            uuids = dict(zip(request.keys, request.uuids, strict=False))
            return {
                "do": "look",
                "keys": request.keys,
                "uuids": uuids,
                "is_decided": request.decided is not None,
            }
        case ShutDownGuest():
            return {"do": "shut_down", "key": request.key, "no_rollback": request.no_rollback}
        case LockGuest():
            return {"do": "lock", "key": request.key}
    assert isinstance(request, ReleaseGuest), "a host's key needs no importer"
    options = {"start": request.start, "autostart": request.autostart, "uuid": request.uuid}
    return {"do": "release", "key": request.key, "for_rollback": True, **options}


def _decode(
    connection: SourceConnection, request: JobRequest, kind: bytes, body: bytes
) -> VmsFound | GuestsSeen:
    """Return the answer in an importer's last frame. Raises Fault."""
    try:
        if kind != frames.RESULT:
            raise ValueError("it is not a result")
        if not isinstance(request, ListVms | LockGuest):
            return decode_guests(body, _keys(request))
        found = decode_vms(body)
        if isinstance(request, LockGuest) and any(vm.key != request.key for vm in found.vms):
            raise ValueError("it describes a VM that was not requested")
    except (ValueError, RecursionError) as error:
        raise connection.protocol_error(printable(str(error).encode())[:200]) from error
    return found
