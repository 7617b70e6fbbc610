"""Defines the bodies and views of exports, and of images and templates from VMs."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from shared.model import DISKS_MAX
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import Firmware
from shared.text.names import Name, OneLine


class ExportOrder(Struct, frozen=True, kw_only=True):
    """``disks``: the names of the disks to export; by default all.

    ``allow_clear`` confirms that a VM's encrypted disks are exported in clear.
    """

    disks: Annotated[tuple[Name, ...], Meta(max_length=DISKS_MAX)] = ()
    allow_clear: bool = False


class ExportedDisk(Struct, frozen=True, kw_only=True):
    name: str
    size_gib: int
    bus: DiskBus


class ExportedNic(Struct, frozen=True, kw_only=True):
    network: str
    mac: str
    model: NicModel


class ExportPlan(Struct, frozen=True, kw_only=True):
    """The VM as an export describes it. ``left_behind`` lists what the export lacks."""

    name: str
    description: str
    vcpus: int
    sockets: int
    memory_mib: int
    firmware: Firmware
    secure_boot: bool
    tpm: bool
    windows: bool
    disks: tuple[ExportedDisk, ...]
    nics: tuple[ExportedNic, ...]
    left_behind: tuple[str, ...]


class CaptureOrder(Struct, frozen=True, kw_only=True):
    """``clean``: a temporary clone first removes the guest's identity, for which it needs
    cloud-init. ``replace``: take over names that are in use; existing VMs keep their builds.
    ``share_identity`` confirms that other tenants may get an image that was not cleaned.
    ``allow_clear`` confirms that the image of an encrypted disk is in clear.
    """

    name: Name
    clean: bool = False
    replace: bool = False
    share_identity: bool = False
    allow_clear: bool = False


class ImageCaptureOrder(CaptureOrder, frozen=True, kw_only=True):
    """An image ``name`` of a VM's ``disk``, by default its first.

    ``clean``: a temporary clone first removes the guest's identity, for which it needs cloud-init.
    ``replace``: take over the name of an image; existing VMs keep their build. ``share_identity``
    confirms that other tenants may get an image that was not cleaned.
    """

    disk: Name | None = None


class TemplateCaptureOrder(CaptureOrder, frozen=True, kw_only=True):
    """A template ``name`` with a VM's settings, and an image NAME-DISK of each disk but volumes.

    ``clean`` and ``share_identity`` are as for an image. ``replace``: take over the names of a
    template and of images; existing VMs keep their builds.
    """

    description: OneLine = ""


class CapturePlan(Struct, frozen=True, kw_only=True):
    """The names of the ``images`` that would be created, and the ``notes`` of the operation."""

    images: tuple[str, ...]
    notes: tuple[str, ...]
