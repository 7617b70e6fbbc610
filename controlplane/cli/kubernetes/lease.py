"""Selects the active one of several controllers by a Lease.

Each times the Lease on its own clock, from when it saw it change, so clocks need not agree. A
holder that was frozen may send one late write. That duplicates no address or object, since
creations have idempotency keys or unique names.
"""

from __future__ import annotations

import logging
import secrets
import socket
import threading
import time
from contextlib import suppress
from http import HTTPStatus

from controlplane.cli.kubernetes.kube_api import KubeApi, KubeError, path_of, timestamp
from controlplane.cli.kubernetes.kubeconfig import Access
from controlplane.cli.kubernetes.names import SYSTEM_NAMESPACE, Settings
from sdk.errors import ClientError
from sdk.objects import Fields

log = logging.getLogger("novacron_kubernetes")

# As for kube-controller-manager: 15 s, of which the holder uses 10, and renews every 2.
DURATION_S = 15
_USED, _PERIOD = 2 / 3, 2 / 15


class NotActive(ClientError):
    """This controller does not hold the Lease."""


class Lease:
    def __init__(self, access: Access, settings: Settings, duration_s: int = DURATION_S) -> None:
        self._kube = KubeApi(access, duration_s / 3)
        self._path = path_of("Lease", SYSTEM_NAMESPACE, settings.account)
        self._identity = f"{socket.gethostname()}_{secrets.token_hex(8)}"
        self._duration_s = duration_s
        self._until_s = 0.0
        self._seen: tuple[Fields, float] = ({}, 0.0)

    def is_held(self) -> bool:
        return time.monotonic() < self._until_s

    def check(self) -> None:
        """Raise NotActive unless this controller may write."""
        if not self.is_held():
            raise NotActive("this controller is not the active one")

    def keep(self, stop: threading.Event) -> None:
        """Acquire and renew the Lease until ``stop`` is set; then release it."""
        said = ""
        while not stop.is_set():
            try:
                state = self.renew()
            except KubeError as error:
                state = said if error.status == HTTPStatus.CONFLICT else f"no Lease: {error}"
            if state != said:
                log.info("%s", said := state)
            stop.wait(self._duration_s * _PERIOD)
        self._until_s = 0.0
        with suppress(KubeError):
            lease = self._kube.send("GET", self._path)
            if (lease.get("spec") or {}).get("holderIdentity") == self._identity:
                self._kube.send("PUT", self._path, lease | {"spec": {}})
        self._kube.close()

    def renew(self) -> str:
        """Take the Lease unless another controller has it; return the state. Raises KubeError."""
        began_s, lease = time.monotonic(), self._kube.send("GET", self._path)
        spec = lease.get("spec") or {}
        if spec != self._seen[0]:
            self._seen = spec, time.monotonic()
        holder, now = spec.get("holderIdentity"), timestamp("%Y-%m-%dT%H:%M:%S.%fZ")
        if holder != self._identity:
            self._until_s = 0.0
            if holder and began_s < self._seen[1] + spec.get("leaseDurationSeconds", DURATION_S):
                return f"standing by: {holder} is active"
            transitions = spec.get("leaseTransitions", 0) + 1
            spec = {"acquireTime": now, "leaseTransitions": transitions}
        spec = spec | {
            "holderIdentity": self._identity,
            "leaseDurationSeconds": self._duration_s,
            "renewTime": now,
        }
        self._kube.send("PUT", self._path, lease | {"spec": spec})
        self._until_s = began_s + self._duration_s * _USED
        return f"active as {self._identity}"
