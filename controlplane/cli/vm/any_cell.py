"""Implements `novacron --all-cells vm create`, for which the hub chooses the cell."""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from controlplane.cli.core.client import BASE, Query, Response
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.errors import Unschedulable
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import Format, Output, Table, printable
from controlplane.cli.vm.options import Document
from sdk.views.cell_choice import CellOfferView, CellPlanView

PATH = f"{BASE}/federation/vms"
# A cell that takes longer is not near.
CONNECT_LIMIT_S = 1.0
CONNECTIONS_MAX = 32
HTTPS_PORT = 443


class _Creation(Struct):
    cell: str
    tenant: str
    operation: msgspec.Raw
    unanswered: tuple[str, ...] = ()


def choice_query(
    invocation: Invocation, body: Document, labels: tuple[tuple[str, str], ...], prefer: str | None
) -> Query:
    """Return the query that guides the hub's choice; for ``latency`` it has measurements."""
    query: Query = tuple(("cell_label", f"{key}={value}") for key, value in labels)
    if prefer == "latency":
        plan = invocation.client.post(PATH, body, (*query, *DRY_RUN)).decode(CellPlanView)
        fitting = [offer for offer in plan.cells if offer.fits]
        with ThreadPoolExecutor(CONNECTIONS_MAX) as pool:
            latencies_ms = list(pool.map(_latency_ms, fitting))
        for offer, latency_ms in zip(fitting, latencies_ms, strict=True):
            if latency_ms is None:
                note = f"cannot connect to {offer.cell} from here, so it counts as the farthest"
                invocation.terminal.tell(printable(note))
            else:
                query += (("latency", f"{offer.cell}={latency_ms}"),)
    return query if prefer is None else (*query, ("prefer", prefer))


def _latency_ms(offer: CellOfferView) -> int | None:
    """Return the time of a TCP handshake with the first replica that accepts one."""
    for endpoint in offer.endpoints:
        try:
            url = urlsplit(endpoint)
            found = socket.getaddrinfo(
                url.hostname, url.port or HTTPS_PORT, type=socket.SOCK_STREAM
            )
        except (OSError, ValueError):
            continue
        for *_, (host, port, *_) in found:
            began_s = time.monotonic()
            try:
                socket.create_connection((str(host), int(port)), CONNECT_LIMIT_S).close()
            except OSError:
                continue
            return round((time.monotonic() - began_s) * 1000)
    return None


def create_anywhere(invocation: Invocation, body: Document, query: Query) -> Response:
    """Return the operation that creates the VM, and continue the command in its cell."""
    answer = invocation.client.post(PATH, body, query)
    creation = answer.decode(_Creation)
    invocation.terminal.tell(printable(f"{body['name']}: cell {creation.cell} was chosen"))
    for cell in creation.unanswered:
        note = f"{cell} did not answer, so it was passed over, and may have a VM of this name"
        invocation.terminal.tell(printable(f"warning: {note}"))
    invocation.cell = invocation.transport.cell = creation.cell
    invocation.transport.tenant = creation.tenant
    return Response(answer.status, answer.headers, bytes(creation.operation))


def plan_anywhere(invocation: Invocation, output: Output, body: Document, query: Query) -> None:
    """Print each cell's result. Raises Unschedulable if none would be chosen."""
    answer = invocation.client.post(PATH, body, (*query, *DRY_RUN))
    plan = answer.decode(CellPlanView)
    measured = dict(str(term).split("=") for name, term in query if name == "latency")
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([offer.cell for offer in plan.cells if offer.fits])
    else:
        rows = tuple(
            (
                offer.cell,
                "yes" if offer.fits else "no",
                f"{offer.price} {offer.currency}" if offer.price else "-",
                f"{measured[offer.cell]} ms" if offer.cell in measured else "-",
                offer.reason or "-",
            )
            for offer in plan.cells
        )
        columns = ("CELL", "FITS", "PRICE/MONTH", "LATENCY", "REASON")
        output.table(Table(columns, rows, states=("FITS",)))
        if plan.cell is not None:
            output.line(f"{body['name']} would be created in {plan.cell}")
    if plan.cell is None:
        raise Unschedulable(plan.problem, "for details: novacron --cell CELL vm create --dry-run")
