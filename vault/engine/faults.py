"""Defines the faults that an engine reports, and translates those of borg into sentences."""

from __future__ import annotations

import builtins
import errno
import os
import pwd
from typing import Any

from vault.bucket.fault import Fault as Fault
from vault.engine import ssh_keys
from vault.engine.settings import settings

FULL = (errno.ENOSPC, errno.EDQUOT)


def explained(error: BaseException, place: str) -> Fault:
    """Return the fault that an exception means for work in ``place``, a repository's URL."""
    if isinstance(error, Fault):
        return error
    if isinstance(error, OSError):
        return _of_system(error, place)
    if isinstance(error, ModuleNotFoundError) and error.name == "borg":
        return Fault("unavailable", "borg is not installed on this machine: install borgbackup")
    name, message = name_of(error), _message_of(error)
    if name in _OF_BORG:
        code, detail = _OF_BORG[name]
        path = ssh_keys.path_of(place)
        return Fault(code, detail.format(place=place, path=path, error=message))
    if name.startswith("ConnectionClosed"):
        return Fault("unavailable", _of_connection(place))
    if issubclass(getattr(builtins, name, Exception), OSError):
        return _of_system_there(error, name, message, place)
    return Fault("internal", f"{place}: {name}: {message}")


def name_of(error: BaseException) -> str:
    """Return the name of an exception's class, also of one from the other end of an ssh connection.

    borg wraps those that it does not know in a class of its own.
    """
    name: object = getattr(error, "exception_class", None)
    return name if isinstance(name, str) else type(error).__name__


def _message_of(error: BaseException) -> str:
    """Return the message of an exception, without the traceback of another machine."""
    get_message = getattr(error, "get_message", None)
    return str(error if get_message is None else get_message()).strip()


_DAMAGED = "data of {place} is damaged: {error}"
_OTHER_BORG = (
    "borg at {place} is incompatible with this vault's: install the same release ({error})"
)
_LOCKED = (
    "another program has locked {place}: if none is running, use `borg break-lock`. Over SSH, a "
    "stale connection may hold the lock: see ClientAliveInterval in docs/backup.md"
)
# By the names of borg's exceptions.
_OF_BORG = {
    "PassphraseWrong": ("wrong_passphrase", "wrong passphrase for {place}"),
    "PasswordRetriesExceeded": ("wrong_passphrase", "wrong passphrase for {place}"),
    "DoesNotExist": ("not_found", "{place} does not exist"),
    "ParentPathDoesNotExist": ("unfit_place", "the parent directory of {place} does not exist"),
    "PathAlreadyExists": ("not_empty", "{place} already exists, and is not a repository"),
    "AlreadyExists": ("not_empty", "{place} already contains backups: adopt it"),
    "InvalidRepository": ("unavailable", "{place} is not a borg repository, or is damaged"),
    "InvalidRepositoryConfig": ("unavailable", "the configuration of {place} is damaged"),
    "AtticRepository": ("unavailable", "{place} is an Attic repository: use `borg upgrade`"),
    "NoManifestError": (
        "unavailable",
        "{place} has no manifest: wait if it is still being copied; otherwise run `borg check "
        "--repair`",
    ),
    "InsufficientFreeSpaceError": ("disk_full", "{place} is full: {error}"),
    "StorageQuotaExceeded": ("disk_full", "{place} has reached its quota: {error}"),
    "LockTimeout": ("unavailable", _LOCKED),
    "LockError": ("unavailable", _LOCKED),
    "LockErrorT": ("unavailable", _LOCKED),
    "LockFailed": ("unavailable", "{place} cannot be locked: {error}"),
    "NotLocked": ("unavailable", "{place} was unlocked by another program: {error}"),
    "NotMyLock": ("unavailable", "{place} was taken over by another program: {error}"),
    "PathPermissionDenied": ("unavailable", "the remote user cannot access {place}: chown it"),
    "PermissionDenied": ("unavailable", "the remote user cannot access {place}: {error}"),
    "InvalidRPCMethod": ("unavailable", _OTHER_BORG),
    "RPCServerOutdated": ("unavailable", _OTHER_BORG),
    "UnexpectedRPCDataFormatFromClient": ("unavailable", _OTHER_BORG),
    "UnexpectedRPCDataFormatFromServer": ("unavailable", _OTHER_BORG),
    "MandatoryFeatureUnsupported": ("unavailable", _OTHER_BORG),
    "PathNotAllowed": (
        "unfit_place",
        "the vault's SSH key is not authorized for {place}: add --restrict-to-path {path} to `borg "
        "serve` in its line in .ssh/authorized_keys on that host",
    ),
    "RepositoryReplay": (
        "unavailable",
        "{place} is older than when this vault last wrote there: if an old copy was restored on "
        "purpose, adopt the target again",
    ),
    "RepositoryAccessAborted": ("unavailable", "{place} was moved: adopt the target again"),
    "CheckNeeded": ("backup_damaged", "{place} needs `borg check --repair`"),
    "ObjectNotFound": ("backup_damaged", _DAMAGED),
    "IntegrityError": ("backup_damaged", _DAMAGED),
    "FileIntegrityError": ("backup_damaged", _DAMAGED),
    "TAMRequiredError": ("backup_damaged", _DAMAGED),
    "TAMInvalid": ("backup_damaged", _DAMAGED),
    "DecompressionError": ("backup_damaged", _DAMAGED),
}


def _of_system(error: OSError, place: str) -> Fault:
    where = error.filename or place
    if error.errno in FULL:
        return Fault("disk_full", f"{place} is full: free or add space")
    if error.errno == errno.EROFS:
        detail = (
            f"{where} is read-only for the vault: allow it with ReadWritePaths= in a drop-in of "
            "novacron-vault.service, or mount it read-write"
        )
        return Fault("unavailable", detail)
    if error.errno in (errno.EACCES, errno.EPERM):
        return Fault("unavailable", f"the vault's user ({_user()}) cannot access {where}: chown it")
    return Fault("unavailable", f"{where}: {error.strerror or error}")


def _of_system_there(error: BaseException, name: str, message: str, place: str) -> Fault:
    """Return the fault for an error of the system of another machine."""
    given = getattr(error, "unpacked", {}).get(b"exception_args") or (None,)
    reason = message.removeprefix(f"{name}: ")
    if given[0] in FULL:
        return Fault("disk_full", f"{place} is full: free or add space")
    if given[0] in (errno.EACCES, errno.EPERM):
        return Fault("unavailable", f"the remote user cannot access {place}: {reason}")
    return Fault("unavailable", f"{place}: {reason}")


def _user() -> str:
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return f"uid {os.geteuid()}"


def _of_connection(place: str) -> str:
    """Return why an ssh connection ended: ssh writes its reason into a file of this process."""
    log = settings.ssh_log
    message = log.read_text("utf-8", "replace").strip() if log.exists() else ""
    reason = message.rpartition("\n")[2].strip()
    if "Permission denied" in reason and settings.public_key.is_file():
        line = ssh_keys.authorized_line(place, settings.public_key.read_text("utf-8"))
        return f"{place}: {reason} Add this line to .ssh/authorized_keys on that host: {line}"
    if reason:
        return f"{place}: {reason}"
    return f"{place}: ssh connects, but borg does not answer there: install borgbackup"


def message(fault: Fault) -> dict[str, Any]:
    return {"event": "fault", "code": fault.code, "detail": fault.detail}
