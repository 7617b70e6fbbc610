"""Defines the answers about prices. Amounts are decimal numbers in strings."""

from __future__ import annotations

from msgspec import Struct


class MonthPriceView(Struct, frozen=True, kw_only=True):
    """What a VM costs in the whole of this ``month``, if it is always ``running`` or ``stopped``.

    ``unpriced`` names its resources that have no price. Volumes are billed separately.
    """

    month: str
    price_list: str
    currency: str
    running: str
    stopped: str
    unpriced: tuple[str, ...]


class ArtifactView(Struct, frozen=True, kw_only=True):
    """A ``snapshot`` or an ``image`` that a VM was created from, with its monthly price."""

    kind: str
    id: str
    size_gib: int
    price: str | None


class CloudPriceView(Struct, frozen=True, kw_only=True):
    """What a VM at a cloud costs in the whole of this ``month``, without traffic and taxes, if it
    is always ``running`` or ``stopped``. Null is unknown: ``unpriced`` names what has no price.
    ``artifacts`` are billed besides.
    """

    month: str
    currency: str | None
    running: str | None
    stopped: str | None
    unpriced: tuple[str, ...]
    artifacts: tuple[ArtifactView, ...] = ()


class CloudOffer(Struct, frozen=True, kw_only=True):
    """A new VM at one cloud, as an instance of ``type``; ``reasons`` say why it cannot be created
    there. ``chosen``: the request names this cloud. ``available`` is the part of the tenant's
    monthly ``limit`` that its other VMs there leave.
    """

    cloud: str
    chosen: bool
    type: str | None
    price: CloudPriceView | None
    limit: str
    available: str
    reasons: tuple[str, ...]
