"""Defines the requests and plans of moves to clouds."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.schemas.price_views import CloudPriceView
from shared.model import NICS_MAX
from shared.text.names import Name, Reference


class CloudPlace(Struct, frozen=True, kw_only=True):
    cloud: Reference
    flavor: Name | None = None
    networks: Annotated[tuple[Name, ...], Meta(max_length=NICS_MAX)] | None = None
    allow_clear: bool = False


class CloudRestoreOrder(CloudPlace, frozen=True, kw_only=True):
    """Creates the VM ``name`` at ``cloud``, with a NIC in each of the ``networks``.

    ``flavor`` and ``networks`` are names that the cloud maps; omitted fields are as in the backup.
    ``allow_clear`` confirms that encrypted disks leave the protection of the tenant's key.
    """

    name: Name | None = None


class CloudMigrationOrder(CloudPlace, frozen=True, kw_only=True):
    """Moves a VM to ``cloud``, through a backup in ``target``.

    ``flavor`` and ``networks`` are names that the cloud maps; by default the VM's own. The guest is
    powered off if it has not shut down after ``shutdown_timeout_s``. ``allow_clear`` confirms that
    encrypted disks leave the protection of the tenant's key.
    """

    target: Reference | None = None
    shutdown_timeout_s: Annotated[int, Meta(ge=1, le=3600)] = 300


class CloudReturnOrder(Struct, frozen=True, kw_only=True):
    """``confirm_off`` states that no instance of the VM runs, where the provider cannot show it."""

    confirm_off: bool = False


class CloudMovePlan(Struct, frozen=True, kw_only=True):
    """The VM ``name`` would be an instance of ``type`` at ``cloud``.

    Up to ``size_gib`` are uploaded, in about ``upload_s``. ``original_name`` is the name that a
    migrated VM keeps here. ``guest_changes`` say what the guest finds changed.
    """

    name: str
    cloud: str
    type: str
    networks: tuple[str, ...]
    size_gib: int
    upload_s: int
    price: CloudPriceView
    original_name: str | None
    guest_changes: tuple[str, ...]
    notes: tuple[str, ...]


class CloudReturnPlan(Struct, frozen=True, kw_only=True):
    """The VM with the id ``original`` would be freed as ``name``, and started if ``starts``."""

    original: str
    name: str
    cloud: str
    starts: bool
    notes: tuple[str, ...]
