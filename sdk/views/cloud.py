"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from .plan import CloudPriceView


class CloudLimitView(Struct, frozen=True):
    tenant: str = ""
    tenant_name: str = ""
    vms: int = 0
    limit: str = ""
    spent: str = ""
    this_month: str = ""
    next_month: str = ""
    percent: int = 0
    unpriced: tuple[str, ...] = ()


class UnconfirmedCreationView(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    tenant: str = ""
    tag: str = ""
    since: datetime | None = None
    instances: int = 0


class CloudView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    provider: str = ""
    url: str = ""
    region: str = ""
    endpoint: str = ""
    account: str = ""
    tag_prefix: str = ""
    read_only: bool = False
    images: dict[str, str] = {}
    flavors: dict[str, str] = {}
    networks: dict[str, str] = {}
    currency: str | None = None
    limits: tuple[CloudLimitView, ...] = ()
    listed_at: datetime | None = None
    problem: str = ""
    problem_since: datetime | None = None
    unconfirmed: tuple[UnconfirmedCreationView, ...] = ()
    warnings: tuple[str, ...] = ()


class CloudPlan(Struct, frozen=True):
    account: str = ""
    region: str = ""
    missing: tuple[str, ...] = ()
    untested: tuple[str, ...] = ()


class CloudResourceView(Struct, frozen=True):
    kind: str = ""
    id: str = ""
    name: str = ""
    type: str = ""
    price: str | None = None
    state: str | None = None
    size_gib: int = 0
    instance: str = ""
    vm: str | None = None
    vm_name: str | None = None
    orphan: bool = False
    refusal: str = ""


class CloudResourceList(Struct, frozen=True):
    as_of: datetime | None = None
    currency: str | None = None
    items: tuple[CloudResourceView, ...] = ()
    unlisted: dict[str, str] = {}


class CloudMovePlan(Struct, frozen=True):
    name: str = ""
    cloud: str = ""
    type: str = ""
    networks: tuple[str, ...] = ()
    size_gib: int = 0
    upload_s: int = 0
    price: CloudPriceView = CloudPriceView()
    original_name: str | None = None
    guest_changes: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


class CloudReturnPlan(Struct, frozen=True):
    original: str = ""
    name: str = ""
    cloud: str = ""
    starts: bool = False
    notes: tuple[str, ...] = ()
