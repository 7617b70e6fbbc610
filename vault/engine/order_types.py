"""Declares the orders that the vault gives its engines, as they are sent.

Both ends use them, under different Pythons: standard library only.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, TypedDict


class EngineSettings(TypedDict):
    """``ssh`` is the command line that reaches other machines, ``key`` the file that it shows."""

    home: str
    holder: str
    run: str
    ssh: str
    key: str


class Access(TypedDict):
    """How to open a target: part of each order."""

    url: str
    passphrase: str


class TargetOrder(Access):
    do: Literal["adopt", "check", "find_leftovers", "make", "survey", "version"]


class ReadFileOrder(Access):
    do: Literal["read_file"]
    kind: str
    name: str


class FileRule(TypedDict):
    """The files of a kind that stay: see ``KeepFile`` and ``FileRetention``."""

    keep: int
    days: int
    first_name: str
    min_age_days: float


class KeepFileOrder(Access):
    """``data`` is in base64."""

    do: Literal["keep_file"]
    kind: str
    name: str
    data: str
    rule: FileRule


class FreeOrder(Access):
    do: Literal["free"]
    vm: str


class DeleteOrder(Access):
    do: Literal["delete"]
    vm: str
    backups: list[str]
    relies_on: list[str]
    min_age_days: float


class RecordOrder(Access):
    do: Literal["record"]
    vm: str
    backup: str


class SaveOrder(Access):
    """``disks`` are sizes by name; ``record`` is the VM's, of which name and tenant are known."""

    do: Literal["save"]
    vm: str
    backup: str
    base: str
    disks: dict[str, int]
    record: str
    vm_name: str
    tenant: str
    plan: str
    record_follows: bool
    is_repeated: bool


class Route(TypedDict):
    """How to reach a source: ssh's arguments before the command, and ``place`` for the importer.

    For vSphere and clouds, ``local`` is the command of an importer that runs on the vault.
    """

    url: str
    ssh: list[str]
    local: list[str]
    authorized_line: str
    place: dict[str, str]


class SourceDisk(TypedDict):
    name: str
    ref: str
    size_bytes: int


class CopyOrder(Access):
    """``key`` is the VM's at the source; the rest is as in ``SaveOrder``."""

    do: Literal["copy"]
    vm: str
    backup: str
    route: Route
    key: str
    disks: list[SourceDisk]
    # The final copy: the guest must be off, and its disks are locked while they are read.
    at_rest: bool
    snapshots: dict[str, str]
    record: str
    vm_name: str
    tenant: str


class SendOrder(Access):
    """Upload disks to a cloud: see ``UploadDisks``."""

    do: Literal["send"]
    vm: str
    backup: str
    route: Route
    artifacts: dict[str, str]


class OfferOrder(Access):
    do: Literal["offer"]
    vm: str
    backup: str
    disks: Sequence[str]
    allow_damaged: bool
    is_repeated: bool


class VerifyOrder(Access):
    do: Literal["verify"]
    vm: str
    backup: str
    is_repeated: bool


class ExtractOrder(Access):
    do: Literal["extract"]
    vm: str
    backup: str
    disks: Sequence[str]
    format: Literal["raw", "qcow2"]
    allow_damaged: bool


class BucketAccess(TypedDict):
    url: str
    endpoint: str
    region: str
    access_key_id: str
    secret_access_key: str
    mib_per_s: int


class ClaimOrder(Access):
    """Check a bucket, and unless ``dry_run`` make this vault its writer: see ``SetCopy``."""

    do: Literal["claim"]
    bucket: BucketAccess
    vault: str
    min_age_days: float
    take_over: str
    allow_unprotected: bool
    dry_run: bool


class UploadOrder(Access):
    """One round, after ``delay_s``. ``inspects``: check the protection, and sum up all versions."""

    do: Literal["upload"]
    bucket: BucketAccess
    vault: str
    min_age_days: float
    delay_s: float
    compares: bool
    inspects: bool
    forgets_vanished: bool


class FetchOrder(Access):
    """``url`` is the directory to fill. ``is_repeated``: an earlier engine has found it empty."""

    do: Literal["fetch"]
    bucket: BucketAccess
    at_s: float | None
    only: Sequence[str]
    dry_run: bool
    is_repeated: bool


BucketOrder = ClaimOrder | UploadOrder | FetchOrder
JobOrder = SaveOrder | CopyOrder | SendOrder | OfferOrder | VerifyOrder
Order = (
    TargetOrder
    | ReadFileOrder
    | KeepFileOrder
    | FreeOrder
    | DeleteOrder
    | RecordOrder
    | ExtractOrder
    | JobOrder
    | BucketOrder
)
