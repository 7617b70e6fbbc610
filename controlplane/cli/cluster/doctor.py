"""Implements `novacron doctor`, which finds current and coming problems of a cluster.

It changes nothing: it prints what the control plane finds, and connects to the ports that users and
agents need. `novacron-agent doctor` checks what is visible only on a node.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from http import HTTPStatus
from urllib.parse import urlsplit

import click
import msgspec
from cryptography import x509

from controlplane.cli.cluster.health_scope import choose_health_scope
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Client, path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format
from sdk.views.cluster import ClusterView, FindingList, ReplicaView
from shared.derived.findings import Finding, Verdict, lines, worst
from shared.text.addresses import host_and_port
from shared.text.manual_pages import with_addresses
from shared.transport import client_tls

CONNECT_LIMIT_S = 3.0
# An operator renews a replica's certificate, and may be away for a while.
CERTIFICATE_WARNING = timedelta(days=30)
# With a clock that is more off than this, certificates seem to be not valid yet, or no longer.
CLOCK_WARNING = timedelta(seconds=30)
REPLICA = "replica"
_CERTIFICATE_CODES = frozenset({"replica_certificate_expired", "replica_certificate_expires"})
# What the API calls a passed check; the output of this command has always called it ok.
_WELL = "well"
# A hub adds this header to the responses that it passes on.
_FROM_MEMBER = "x-novacron-cell-revision"


class CellFinding(Finding, frozen=True):
    """A finding with the code and the object that clients of the API get."""

    code: str = ""
    subject_kind: str = ""
    subject_id: str = ""
    count: int = 1
    since: datetime | None = None
    tenant_name: str = ""


@click.command()
@output_option
@pass_invocation
def doctor(invocation: Invocation, form: str | None) -> None:
    """Check the cluster for problems and suggest fixes.

    For a cluster role it covers all tenants, unless --tenant is given. Tenant users see only
    problems with their tenant's VMs. The exit code is 1 if a check fails.
    """
    output, now = invocation.output(form), invocation.terminal.now()
    tenant = choose_health_scope(invocation)
    findings = list(_findings(invocation.client, now))
    if tenant:
        detail = f"only the VMs of tenant {tenant} were checked"
        findings.append(CellFinding(Verdict.OK, "scope", detail, code="tenant", tenant_name=tenant))
    findings += _ports(invocation.client, now, findings)
    if output.form is Format.JSON:
        output.json(msgspec.json.encode({"findings": findings}))
    else:
        for line in lines(map(_dated, findings)):
            output.line(out.printable(with_addresses(line, invocation.client.address)))
    if worst(findings) is Verdict.FAILED:
        raise click.exceptions.Exit(1)


def _findings(client: Client, now: datetime) -> Iterator[CellFinding]:
    """Yield what the control plane finds."""
    try:
        seen = client.get_as(FindingList, path_of("findings"))
    except ApiProblem as error:
        if error.problem.status != HTTPStatus.NOT_FOUND:
            raise
        yield CellFinding(
            Verdict.FAILED,
            "findings",
            "this replica runs a release before 0.5, which does not support these checks",
            "connect to an upgraded replica, or use the novacron command of the replica's release",
            code="old_release",
        )
        return
    for item in seen.items:
        verdict = Verdict.OK if item.verdict == _WELL else Verdict(item.verdict)
        yield CellFinding(
            verdict,
            item.subject,
            item.detail,
            item.remedy,
            item.code,
            item.subject_kind,
            item.subject_id,
            item.count,
            item.since,
            item.tenant_name,
        )
    if seen.at is not None and abs(seen.at - now) >= CLOCK_WARNING:
        yield CellFinding(
            Verdict.WARNING,
            "clock",
            f"this machine's clock differs by {abs(seen.at - now).total_seconds():.0f} s "
            "from the replica's",
            "run timedatectl set-ntp true on both machines",
            code="own_clock_off",
        )


def _dated(finding: CellFinding) -> Finding:
    """Return a finding for people, with its time."""
    if finding.since is None:
        return finding
    return msgspec.structs.replace(
        finding, detail=f"{finding.detail} (since {out.stamp(finding.since)})"
    )


def _ports(client: Client, now: datetime, found: Sequence[CellFinding]) -> Iterable[CellFinding]:
    """Try the ports of all replicas, unless the caller may not know them, or uses a hub."""
    try:
        answer = client.get(path_of("cluster"))
    except ApiProblem as error:
        if error.problem.status != HTTPStatus.FORBIDDEN:
            raise
        return ()
    if _FROM_MEMBER in answer.headers:
        detail, remedy = "not checked through a hub", "to check them, log in at the cell itself"
        return [CellFinding(Verdict.WARNING, "ports", detail, remedy, "ports_not_checked")]
    replicas = answer.decode(ClusterView).replicas
    # A certificate that the control plane has reported is not reported twice.
    reported = {each.subject_id for each in found if each.code in _CERTIFICATE_CODES}
    return [port for replica in replicas for port in _replica_ports(replica, now, reported)]


def _replica_ports(
    replica: ReplicaView, now: datetime, reported: set[str]
) -> Iterator[CellFinding]:
    address = urlsplit(replica.url)
    assert address.hostname is not None, "a replica's URL names a machine"
    is_reported = replica.name in reported
    yield _api_port(
        replica.name, address.hostname, address.port or 443, now, is_reported=is_reported
    )
    yield _agents_port(replica.name, replica.agent_address)


def _api_port(
    replica: str, name: str, port: int, now: datetime, *, is_reported: bool
) -> CellFinding:
    # The API was queried with full verification before; this only reads the certificate's dates.
    # Without SNI it is the replica's own, never the public one.
    try:
        with (
            socket.create_connection((name, port), CONNECT_LIMIT_S) as connection,
            client_tls.unverified().wrap_socket(connection) as link,
        ):
            der = link.getpeercert(binary_form=True)
    except OSError as error:
        return _of_replica(
            replica,
            Verdict.FAILED,
            "api_port",
            f"cannot connect to {name}:{port}: {error.strerror or error}",
            "check that the replica is running and that no firewall blocks the port",
        )
    assert der is not None, "a server shows a certificate"
    ends_at = _end_of(der)
    detail = f"its certificate expires at {ends_at:%Y-%m-%d %H:%M} UTC"
    if ends_at < now + CERTIFICATE_WARNING and not is_reported:
        verdict = Verdict.FAILED if ends_at < now else Verdict.WARNING
        code = f"replica_certificate_expire{'d' if ends_at < now else 's'}"
        return _of_replica(replica, verdict, code, detail, "run the playbook rotate_certificates")
    return _of_replica(replica, Verdict.OK, "api_port", f"responds at {name}:{port}; {detail}")


def _agents_port(replica: str, address: str) -> CellFinding:
    try:
        socket.create_connection(host_and_port(address), CONNECT_LIMIT_S).close()
    except OSError as error:
        return _of_replica(
            replica,
            Verdict.WARNING,
            "agents_port",
            f"cannot connect to {address}: {error.strerror or error}",
            "agents need this port: open it between nodes and replicas",
        )
    return _of_replica(replica, Verdict.OK, "agents_port", f"accepts agents at {address}")


def _of_replica(
    name: str, verdict: Verdict, code: str, detail: str, remedy: str = ""
) -> CellFinding:
    return CellFinding(verdict, f"replica {name}", detail, remedy, code, REPLICA, name)


def _end_of(der: bytes) -> datetime:
    return x509.load_der_x509_certificate(der).not_valid_after_utc
