"""Joins this node to a cluster, with a token that an operator made: `novacron-agent join`.

The key is made here and never leaves the node. It is on the disk before the token is sent, so that
an interrupted join can simply be run again.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from agent.append_log import read_records
from agent.config import AgentConfig
from agent.enrolment.identity_files import KEY_MODE, IdentityFiles
from agent.fence import used_generations
from agent.relay.files import BOOT_ID_FILE
from shared.errors import FieldError, NovacronError, RecordUnreadable, ValidationFailed
from shared.records.admission import GENERATIONS_SHOWN_MAX, Issued
from shared.runtime.durable_files import replace_text
from shared.transport.joining import Joining, add_arguments

if TYPE_CHECKING:
    from shared.transport.certificate_request import KeyAndRequest

__all__ = ("add_arguments", "join")


def join(config: AgentConfig, arguments: argparse.Namespace) -> None:
    """Join the cluster and write the certificates. Raises NovacronError on permanent failure."""
    # Imported here: the daemon imports this module, but never needs the library.
    from shared.transport.certificate_request import make_request

    files = IdentityFiles(config)
    files.check_own()
    joining = Joining(arguments)
    try:
        agent = _stored_request(config)
    except OSError as error:
        raise _unwritable(error) from error
    try:
        qemu = make_request(config.node_name, files.qemu_key())
    except OSError as error:
        detail = f"{error.filename}: {error.strerror}; it must be owned by the agent's user"
        raise ValidationFailed(
            (FieldError("/hypervisor/qemu_tls_dir", "unreadable", detail),)
        ) from error
    fields = {
        "name": config.node_name,
        "address": config.address,
        "agent_request": agent.request,
        "qemu_request": qemu.request,
    }
    issued = _enrol(joining, fields, _identity(config))
    try:
        files.replace(agent.key, qemu.key, issued)
        _stored_key(config).unlink(missing_ok=True)
    except OSError as error:
        raise _unwritable(error) from error
    sys.stdout.write(
        f"{config.node_name} has joined; its certificate is valid until "
        f"{issued.expires_at:%Y-%m-%d %H:%M} UTC, and the agent renews it. If the agent is already "
        "running: systemctl reload novacron-agent\n"
    )


def _enrol(joining: Joining, fields: dict[str, str], identity: dict[str, object]) -> Issued:
    """Ask for certificates; without ``identity`` if the replica is of 0.6, which refuses it."""
    path, approval = "/api/v1/enrolments", "novacron node approve"
    try:
        return joining.ask(path, {**fields, **identity}, Issued, approval)
    except ValidationFailed as refusal:
        if not any(error.pointer.removeprefix("/") in identity for error in refusal.errors):
            raise
    return joining.ask(path, fields, Issued, approval)


def _identity(config: AgentConfig) -> dict[str, object]:
    """Return what shows that this machine was the node before, if it was."""
    try:
        used = used_generations(read_records(config.fence_file))
    except FileNotFoundError:
        used = {}
    except (OSError, RecordUnreadable) as error:
        sys.stderr.write(f"the agent's state cannot identify this machine: {error}\n")
        used = {}
    newest = list(used.items())[-GENERATIONS_SHOWN_MAX:]
    boot_id = BOOT_ID_FILE.read_text(encoding="ascii").strip()
    return {"boot_id": boot_id, "generations": dict(newest)}


def _stored_key(config: AgentConfig) -> Path:
    return config.tls.key.with_name("joining.key")


def _stored_request(config: AgentConfig) -> KeyAndRequest:
    """Return a request for this node's new key, which is written to disk before it is used."""
    from shared.transport.certificate_request import make_request

    path = _stored_key(config)
    if path.exists():
        return make_request(config.node_name, path.read_text(encoding="ascii"))
    made = make_request(config.node_name)
    replace_text(path, made.key, KEY_MODE)
    return made


def _unwritable(error: OSError) -> NovacronError:
    fault = FieldError("/tls", "unwritable", f"{error.filename}: {error.strerror}")
    return ValidationFailed((fault,))
