"""Defines the client, which has a typed method for each route of the API."""

from __future__ import annotations

import copy
import logging
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Self

from .calls import Calls, ServerRelease
from .errors import InvalidArgument
from .resources import Resources
from .transport import RESPONSE_TIMEOUT_S, Transport

_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


class Client(Resources):
    """A connection to one cluster. Several threads may share it.

    ``endpoints`` are the URLs of the replicas, as a list or separated by commas. ``token`` is an
    API key, or a function that returns the token for each request. ``ca`` is the file with the
    cluster's CA certificate; without it the system's certificates are trusted. ``cell`` sends
    the requests through this cluster, a federation's hub, to another one.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        token: str | Callable[[], str] = "",
        *,
        ca: str | os.PathLike[str] | None = None,
        tenant: str = "",
        cell: str = "",
        response_timeout_s: float = RESPONSE_TIMEOUT_S,
    ) -> None:
        urls = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.transport = Transport(
            [url for url in urls if url.strip()],
            token.strip() if isinstance(token, str) else token,
            ca_pem=_read_ca(Path(ca)) if ca else "",
            tenant=tenant,
            cell=cell,
            response_timeout_s=response_timeout_s,
            notify=logging.getLogger("novacron_client").warning,
        )
        self._calls = Calls(self.transport, ServerRelease(self.transport), None)

    @classmethod
    def from_environment(cls, environ: Mapping[str, str] = os.environ) -> Self:
        """Return a client for NOVACRON_ENDPOINT, _TOKEN and, if set, _CA, _TENANT and _CELL."""
        needed = ("NOVACRON_ENDPOINT", "NOVACRON_TOKEN")
        if missing := [name for name in needed if not environ.get(name, "").strip()]:
            raise InvalidArgument(
                f"not set: {', '.join(missing)}",
                "the client needs the replicas' URLs, separated by commas, and an API key",
            )
        return cls(
            environ["NOVACRON_ENDPOINT"],
            environ["NOVACRON_TOKEN"],
            ca=environ.get("NOVACRON_CA"),
            tenant=environ.get("NOVACRON_TENANT", ""),
            cell=environ.get("NOVACRON_CELL", ""),
        )

    def for_tenant(self, tenant: str) -> Self:
        """Return a client for another tenant, with the same connections; ``*`` lists all."""
        other = copy.copy(self)
        other._calls = Calls(self.transport, self._calls.release, tenant)
        return other

    def close(self) -> None:
        self.transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _read_ca(path: Path) -> str:
    """Return only the certificates of a file: Python refuses comments that are not ASCII."""
    try:
        text = path.read_bytes().decode("ascii", "ignore")
    except OSError as error:
        raise InvalidArgument(f"cannot read the CA certificate: {error}") from error
    if not (certificates := _CERTIFICATE.findall(text)):
        raise InvalidArgument(f"{path} has no PEM certificate", "use the cluster's ca.crt")
    return "\n".join(certificates)
