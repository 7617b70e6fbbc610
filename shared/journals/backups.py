"""Defines what a VM's and an operation's record say about a backup or a restore in progress."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.journals.imports import Handover


class BackupClaim(Struct, frozen=True, kw_only=True, gc=False):
    """A backup or restore of a VM; as long as it is there, the VM neither migrates nor changes its
    disks.

    ``restores``: its disks are still being made from a backup, so that it must not start.
    ``uefi_variables`` are those that it gets together with these disks; empty if it keeps its own.
    With a TPM or Secure Boot, they are in the ``SavedFirmware`` with the id ``firmware`` instead.
    ``clones``: the operation is a clone, which reads the VM's disks or, with ``restores``, makes
    them. ``moves``: it moves one of them to another pool.
    ``migrates``: it copies the disks of the stopped VM to another node. ``source_pools`` are the
    Ceph pools that a clone's disks are copied from. ``reverts``: the operation keeps the guest
    powered off until the disks are reverted to a snapshot. ``exports``: it reads them for an export
    or an image. ``operation`` is empty if a restore of the control plane has ended the one that
    made the disks.
    """

    operation: str
    node: str = ""
    restores: bool = False
    uefi_variables: bytes = b""
    clones: bool = False
    moves: bool = False
    migrates: bool = False
    firmware: str = ""
    source_pools: tuple[str, ...] = ()
    reverts: bool = False
    exports: bool = False

    @property
    def verb(self) -> str:
        """What the operation does with the VM's disks."""
        if self.reverts:
            return "reverts"
        if self.exports:
            return "exports"
        if self.moves:
            return "moves one of"
        if self.migrates:
            return "migrates"
        if self.clones:
            return "makes" if self.restores else "clones"
        return "restores" if self.restores else "backs up"


class RestoredDisk(Struct, frozen=True, kw_only=True, gc=False):
    """A disk to create from a backup: ``disk`` is its name there, ``file`` the new volume's.

    That volume is encrypted with ``key``, if there is one.
    """

    disk: str
    pool: str
    file: str
    size_gib: int
    key: str = ""


class BackupJournal(Struct, frozen=True, kw_only=True, tag="backup", gc=False):
    """``backup`` is the new backup's id, ``base`` the one that it is an increment of; empty for a
    full one, of which ``why_full`` gives the reason. ``plan`` is the plan's id, if one asked for
    it. ``change`` is the number of the last change of the VM's disks when it began, and
    ``quiesced``: the guest's file systems were frozen then. ``missing_disks`` are those of the
    domain that the VM's record lacks; None if the node has not reported them. ``firmware`` is the
    id of the ``SavedFirmware`` of that moment; None until it is read, or if the VM needs none.
    """

    target: str
    backup: str
    plan: str = ""
    node: str = ""
    base: str = ""
    why_full: str = ""
    change: int = 0
    quiesced: bool = False
    missing_disks: tuple[str, ...] | None = None
    firmware: str | None = None


class RestoreJournal(Struct, frozen=True, kw_only=True, tag="restore", gc=False):
    """``vm`` is the VM that was backed up. ``follows``: the guest starts at once, and its disks are
    copied while it runs. ``power_on``: the VM starts when its disks are complete. ``attach_to`` is
    the VM that a restored volume is then attached to. ``change`` is that of a VM's disks by which
    they become the restored ones, and ``copied`` that by which lazily fetched ones become local.
    ``fetching``: the node has begun. ``allow_damaged``: lost data is replaced with zeros. With a
    ``handover``, ``vm`` is an import, and the backup is made as part of the operation.

    The target of the operation is the VM, or the volume, that gets the data.
    """

    target: str
    vm: str
    backup: str
    node: str = ""
    disks: tuple[RestoredDisk, ...] = ()
    follows: bool = False
    power_on: bool = True
    attach_to: str = ""
    change: int = 0
    fetching: bool = False
    copied: int = 0
    allow_damaged: bool = False
    handover: Handover | None = None


class VerifyJournal(Struct, frozen=True, kw_only=True, tag="verify_backup", gc=False):
    """``boots``: besides reading all data, start a VM from the backup. ``trial`` is that VM's id,
    and ``restore`` the operation that creates it. ``booted``, ``problem``, ``damaged`` and
    ``screenshot`` are the result, as in ``Verification``; ``noted``: the backup's record has it.
    """

    target: str
    vm: str
    backup: str
    boots: bool = False
    trial: str = ""
    restore: str = ""
    booted: bool = False
    problem: str = ""
    damaged: bool = False
    screenshot: str = ""
    noted: bool = False


class FetchJournal(Struct, frozen=True, kw_only=True, tag="fetch_copy", gc=False):
    """The job ``work`` of ``vault`` downloads a copy to the directory ``to``, since ``at``. That
    becomes the backup target with the id ``target`` and this ``name``, which was on
    ``former_vault`` if it existed.
    """

    work: str
    target: str
    name: str
    vault: str
    to: str
    at: datetime
    former_vault: str = ""


class BrowseJournal(Struct, frozen=True, kw_only=True, tag="browse", gc=False):
    """The helper that reads files from the ``disks`` of a backup. It counts in the ``helpers`` of
    its ``node`` until it ``has_ended``.
    """

    target: str
    vm: str
    backup: str
    disks: tuple[str, ...]
    node: str = ""
    has_ended: bool = False

    @property
    def may_run(self) -> bool:
        return bool(self.node) and not self.has_ended
