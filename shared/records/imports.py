"""Defines the records of imports: their sources, and each VM being imported.

A copy of such a VM is a backup, in the series whose ``vm`` is the import's id.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated
from urllib.parse import urlsplit

from msgspec import Meta, Struct, field

from shared.model import NICS_MAX, Record, VmSpec
from shared.parts.firewall import GroupNames
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.import_sources import DiskToCopy
from shared.parts.spec_parts import Firmware
from shared.parts.tpm import EncryptedTpm
from shared.text.mac_addresses import MacText
from shared.text.names import Name, Reference
from shared.text.open_enum import OpenEnum

SOURCES_MAX = 200
IMPORTS_MAX = 5000
CLOUD_SCHEME = "cloud://"
Address = Annotated[str, Meta(max_length=45, pattern=r"^[0-9a-f.:]+$")]


class SourceKind(OpenEnum):
    PROXMOX = "proxmox"
    LIBVIRT = "libvirt"
    FILES = "files"
    VSPHERE = "vsphere"
    UNKNOWN = "unknown"


class ImportSource(Record, frozen=True, kw_only=True):
    """Another machine or a cloud, which the vault of ``target`` reaches by ssh or HTTPS.

    ``networks`` gives the network here for each one there, as the default of new imports.
    ``authorized_line`` lets the vault in. For vSphere, ``login`` is the id of the seed with the
    password, and ``bytes_per_s`` the speed of the last copy.
    """

    name: Name
    created_at: datetime
    url: str
    target: str
    host_key: str
    authorized_line: str = ""
    networks: dict[str, str] = field(default_factory=dict)
    pool: str = "default"
    login: str = ""
    bytes_per_s: int = 0

    @property
    def kind(self) -> SourceKind:
        """UNKNOWN for a cloud: clients of 0.7 accept no further value."""
        return SourceKind(urlsplit(self.url).scheme)

    @property
    def cloud_name(self) -> str:
        """The name of its cloud; empty for any other source."""
        return self.url.removeprefix(CLOUD_SCHEME) if self.url.startswith(CLOUD_SCHEME) else ""


class AddedNic(Struct, frozen=True, kw_only=True, gc=False):
    """A NIC that the VM's source does not describe, on a network here."""

    network: Name
    mac: MacText | None = None


class Choices(Struct, frozen=True, kw_only=True, gc=False):
    """Overrides for an imported VM; null keeps the source's value.

    ``flavor`` gives it its vCPUs and memory. ``addresses`` are its guest's static addresses: each
    is recorded for the NIC in whose subnet it lies. ``nics`` are added after its existing NICs; a
    bare disk has none. ``groups`` are the security groups of all its NICs.
    """

    flavor: Reference | None = None
    addresses: Annotated[tuple[Address, ...], Meta(max_length=8)] | None = None
    firmware: Firmware | None = None
    disk_bus: DiskBus | None = None
    nic_model: NicModel | None = None
    windows: bool | None = None
    nics: Annotated[tuple[AddedNic, ...], Meta(max_length=NICS_MAX)] | None = None
    boot_all_disks: bool | None = None
    groups: GroupNames | None = None


class Blueprint(Struct, frozen=True, kw_only=True, gc=False):
    """The VM to make here, by its source's last answer. Without a ``uuid`` it gets a new one."""

    spec: VmSpec
    disks: tuple[DiskToCopy, ...]
    uuid: str = ""
    uefi_variables: bytes = b""
    tpm_state: EncryptedTpm | None = None


class Runs(OpenEnum):
    """The guest that has the right to run. With ``neither``, the old one may be off and locked."""

    OLD = "old"
    NEITHER = "neither"
    NEW = "new"
    UNKNOWN = "unknown"


class Unwatched(Struct, frozen=True, kw_only=True, gc=False):
    """Why the state of an old guest is unknown. ``is_silent``: its source does not answer."""

    since: datetime
    why: str
    is_silent: bool = False


class Import(Record, frozen=True, kw_only=True):
    """The VM ``key`` of a source, which becomes the VM ``name`` of ``for_tenant``.

    ``vm`` is the last one that was made of it here. ``operation`` is the last one that copied,
    started or took it back: while that is open, no other begins. ``failure`` is why it failed.
    ``rest`` is a copy after which the old guest is not known to have run. ``was_running`` and
    ``autostart`` are what the old one was before it was stopped and locked. ``old_runs_since``:
    somebody has started it against the lock. ``confirmed_at``: a person said then that it is off.
    ``networks`` gives the network here for each one that the VM has there; it is empty if the last
    copy was made before schema level 6. ``old_seen_off_at`` and ``unwatched`` count only while the
    new guest has the right to run.
    """

    name: Name
    created_at: datetime
    source: str
    key: str
    old_name: str
    for_tenant: str
    pool: str = "default"
    networks: dict[str, str] = field(default_factory=dict)
    choices: Choices = Choices()
    blueprint: Blueprint
    runs: Runs = Runs.OLD
    vm: str = ""
    operation: str = ""
    failure: str = ""
    rest: str = ""
    was_running: bool = False
    autostart: bool = False
    old_runs_since: datetime | None = None
    confirmed_at: datetime | None = None
    old_seen_off_at: datetime | None = None
    unwatched: Unwatched | None = None

    @property
    def is_watch_failing(self) -> bool:
        """Whether a source that answers, and so may run the old guest, does not show it."""
        return self.runs is Runs.NEW and self.unwatched is not None and not self.unwatched.is_silent


def is_import_id(vm_id: str) -> bool:
    """Return whether the VM of a series of backups is one at an import source."""
    return vm_id.startswith("import-")
