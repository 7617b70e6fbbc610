"""A login at vCenter or ESXi, through which every request goes.

All importers of a source share four slots, so no more requests are open at once. A refused password
is noted in a file, since a few failures lock the account. Only a rollback sends it again, and only
if it has worked before: the server that verifies it may have been down.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, TypeVar

from pyVmomi import SoapStubAdapter, VmomiSupport, vim, vmodl

from vault.importer import mutex
from vault.importer.frames import SourceRequestFailed, SourceSilent
from vault.vsphere import tls

T = TypeVar("T")
Properties = dict[str, Any]

REQUESTS_MAX = 4
# After a 503, which hostd sends when it has too many requests or sessions.
BACKOFF_S = (1.0, 2.0, 4.0, 8.0, 16.0)
# The pause after the first, second and third refusal in a row. ESXi and vCenter lock an account at
# the fifth, and Active Directory usually counts those of the last 30 minutes.
RETRY_AFTER_S = (0.0, 300.0, 1860.0)
_OBJECTS_PER_PAGE = 200
_NEW_PASSWORD = "novacron import source set NAME --password-file FILE"
_Query = vmodl.query.PropertyCollector


def is_retry_due(refusals: int, age_s: float) -> bool:
    """Return whether a rollback may send a password whose last refusal is ``age_s`` old."""
    return refusals <= len(RETRY_AFTER_S) and age_s >= RETRY_AFTER_S[refusals - 1]


class _Stub(SoapStubAdapter):  # type: ignore[misc]
    session: Session

    def InvokeMethod(self, *arguments: Any) -> Any:
        return self.session.patiently(partial(super().InvokeMethod, *arguments))


class Session:
    """All methods raise SourceRequestFailed, SourceSilent, and vSphere's faults."""

    def __init__(self, place: Mapping[str, str], *, for_rollback: bool = False) -> None:
        self._place = place
        self._for_rollback = for_rollback
        self._address, self._port = place["address"], int(place["port"])
        self._context = tls.pinning(place["host_key"])
        self._stub: _Stub | None = None
        self._content: Any = None
        self._is_logged_in = False
        self._logging_in = threading.Lock()

    @property
    def content(self) -> Any:
        if not self._is_logged_in:
            self.log_in()
        return self._content

    @cached_property
    def own_names(self) -> set[str]:
        """The source's name and its IP addresses."""
        with self.errors_explained():
            found = socket.getaddrinfo(self._address, self._port, type=socket.SOCK_STREAM)
        return {self._address.lower(), *(str(entry[4][0]) for entry in found)}

    def mark(self, name: str) -> Path:
        """Return a file that notes something about this source, until its password is set again."""
        return Path(self._place["marks"], f"{self._place['source']}.{self._place['login']}.{name}")

    def managed(self, kind: type, moid: str) -> Any:
        return kind(moid, self.content.rootFolder._stub)

    def log_in(self) -> None:
        """Log in, also again after a session has expired."""
        self._is_logged_in, refused, user = False, self.mark("refused"), self._place["user"]
        # One at a time, so that a wrong password is sent once.
        with mutex.acquire_lock(self._place["source"], "login"), self._logging_in:
            if self._may_log_in(refused):
                self._stub = self._connect()
                self._content = vim.ServiceInstance("ServiceInstance", self._stub).RetrieveContent()
                try:
                    self._content.sessionManager.Login(user, self._place["password"])
                except vim.fault.InvalidLogin:
                    refused.write_bytes(b"x" * (_refusals(refused) + 1))
                except vim.fault.NoPermission:
                    raise SourceRequestFailed(f"{user} has no role there: give it one") from None
                else:
                    self._is_logged_in = True
                    with contextlib.suppress(OSError):  # A full disk must not prevent a rollback.
                        refused.unlink(missing_ok=True)
                        self.mark("worked").touch()
                    return
        raise SourceRequestFailed(
            f"it has refused the password of {user}, and further attempts could lock the account: "
            f"check both, and set the password again ({_NEW_PASSWORD})"
        )

    def _may_log_in(self, refused: Path) -> bool:
        if not (refusals := _refusals(refused)):
            return True
        age_s = max(0.0, time.time() - refused.stat().st_mtime)
        return self._for_rollback and self.mark("worked").exists() and is_retry_due(refusals, age_s)

    def close(self) -> None:
        """Wait for a login in progress, allow no other, and log out."""
        self._logging_in.acquire()
        self.log_out()

    def log_out(self) -> None:
        if self._is_logged_in:
            self._is_logged_in = False
            with contextlib.suppress(SourceRequestFailed, vmodl.MethodFault):
                self._content.sessionManager.Logout()

    def patiently(self, request: Callable[[], T]) -> T:
        """Send a request in a free slot, and again after a 503."""
        for pause_s in (*BACKOFF_S, None):
            with self.errors_explained():
                try:
                    with mutex.acquire_slot(self._place["source"], range(REQUESTS_MAX)):
                        return request()
                except http.client.HTTPException as error:
                    if pause_s is None or not str(error).startswith("503"):
                        raise
            time.sleep(pause_s)
        raise AssertionError("the last attempt raises")

    @contextlib.contextmanager
    def errors_explained(self) -> Iterator[None]:
        try:
            yield
        except tls.OtherCertificate:
            raise SourceRequestFailed(
                "it presents a different certificate than the one that was confirmed. If the "
                "change is expected, run `novacron import source set NAME --confirm-host-key`"
            ) from None
        except tls.NotVsphere:
            raise SourceRequestFailed("it is neither vCenter nor ESXi") from None
        except (OSError, http.client.HTTPException) as error:
            is_tls = isinstance(error, ssl.SSLError)
            raise SourceSilent("TLS has failed" if is_tls else str(error) or repr(error)) from error

    def read(self, objects: list[Any], paths: Mapping[type, list[str]]) -> dict[Any, Properties]:
        """Return properties of objects in one query; reading an attribute would be one each."""
        specs = [_Query.ObjectSpec(obj=one) for one in objects]
        return self._retrieve(specs, paths) if specs else {}

    def read_all(self, paths: Mapping[type, list[str]]) -> dict[Any, Properties]:
        """Return properties of all objects of some types."""
        root = self.content.rootFolder
        view = self.content.viewManager.CreateContainerView(root, list(paths), True)
        walk = _Query.TraversalSpec(type=vim.view.ContainerView, path="view")
        found = self._retrieve([_Query.ObjectSpec(obj=view, skip=True, selectSet=[walk])], paths)
        view.Destroy()
        return found

    def _retrieve(self, specs: list[Any], paths: Mapping[type, list[str]]) -> dict[Any, Properties]:
        wanted = [_Query.PropertySpec(type=kind, pathSet=names) for kind, names in paths.items()]
        query = _Query.FilterSpec(objectSet=specs, propSet=wanted)
        collector, found = self.content.propertyCollector, {}
        options = _Query.RetrieveOptions(maxObjects=_OBJECTS_PER_PAGE)
        page = collector.RetrievePropertiesEx([query], options)
        while page is not None:
            for item in page.objects:
                for missing in item.missingSet or ():
                    if isinstance(missing.fault, vim.fault.NotAuthenticated):
                        raise missing.fault
                found[item.obj] = {one.name: one.val for one in item.propSet or ()}
            page = collector.ContinueRetrievePropertiesEx(page.token) if page.token else None
        return found

    @contextlib.contextmanager
    def get(
        self, target: str, headers: Mapping[str, str], *, is_short: bool = False
    ) -> Iterator[http.client.HTTPResponse]:
        """Yield the response for a file. Raises OSError and HTTPException, which may be retried.

        Large files leave one slot to other requests, so that a guest can be started during copies.
        """
        assert self._stub is not None, "a file's name comes from a query"
        address, context = self._address, self._context
        with (
            mutex.acquire_slot(self._place["source"], range(0 if is_short else 1, REQUESTS_MAX)),
            contextlib.closing(
                http.client.HTTPSConnection(
                    address, self._port, timeout=tls.TIMEOUT_S, context=context
                )
            ) as connection,
        ):
            cookie = self._stub.cookie.partition(";")[0]
            connection.request("GET", target, headers={"Cookie": cookie, **headers})
            with connection.getresponse() as response:
                if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
                    raise http.client.HTTPException("503 Service Unavailable")
                yield response

    def _connect(self) -> _Stub:
        place = (self._address, self._port, self._context, tls.TIMEOUT_S)
        offered = self.patiently(partial(tls.api_versions, *place))
        known = VmomiSupport.GetServiceVersions("vim25")
        common = (one for one in known if f">{VmomiSupport.versionIdMap[one]}<" in offered)
        if (version := next(common, None)) is None:
            raise SourceRequestFailed("its version of vSphere is not supported: export an OVA")
        stub = _Stub(
            self._address,
            self._port,
            version=version,
            sslContext=self._context,
            httpConnectionTimeout=tls.TIMEOUT_S,
            # A connection that has been idle during a copy may have been closed.
            poolSize=0,
        )
        stub.session = self
        return stub


def _refusals(mark: Path) -> int:
    """The file has a byte for each refusal in a row; an empty one stands for one."""
    return max(1, mark.stat().st_size) if mark.exists() else 0
