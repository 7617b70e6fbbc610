"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct

from ..errors import Problem


class FlavorView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    description: str = ""
    vcpus: int = 0
    memory_mib: int = 0
    root_gib: int | None = None


class CatalogEntry(Struct, frozen=True):
    name: str = ""
    description: str = ""
    url: str = ""
    checksum_url: str = ""
    login: str = ""
    cpu_level: str = ""
    internal: bool = False


class ContainerImage(Struct, frozen=True):
    id: str = ""
    command: tuple[str, ...] = ()
    user: str = ""
    volumes: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()


class VmOriginView(Struct, frozen=True):
    vm: str | None = None
    disk: str = ""
    cleaned: bool = False
    quiesced: bool = False
    may_share: bool = False
    warning: str | None = None


class ImageView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    revision: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    state: str = ""
    source: str = ""
    format: str = ""
    size_bytes: int = 0
    virtual_bytes: int = 0
    sha256: str = ""
    replicas: tuple[str, ...] = ()
    received_bytes: int = 0
    vms: int = 0
    protected: bool = False
    fault: Problem | None = None
    catalog: CatalogEntry | None = None
    superseded: bool = False
    first_build: str | None = None
    container: ContainerImage | None = None
    from_vm: VmOriginView | None = None
    notes: tuple[str, ...] = ()


class NetworkView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    bridge: str = ""
    vlan: int | None = None
    nat: bool = False
    subnet: str | None = None
    gateway: str | None = None
    dns: tuple[str, ...] = ()
    first: str | None = None
    last: str | None = None
    guarded: bool = False
    dhcp6: bool = False
    overlay: bool = False
    tenant: str = ""
    mtu: int | None = None
    vms: int = 0
    nodes: tuple[str, ...] = ()
    uplink: str | None = None
    router: str | None = None
    closed: tuple[str, ...] = ()
    trunk: str | None = None
    reaches: tuple[str, ...] = ()
    passes_all_tags: bool = False
    notes: tuple[str, ...] = ()


class SshKeyView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    public_key: str = ""
    fingerprint: str = ""
    created_at: datetime | None = None


class TemplateView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    created_at: datetime | None = None
    description: str = ""
    labels: dict[str, str] = {}
    flavor: str | None = None
    spec: dict[str, Any] = {}


class SalvageView(Struct, frozen=True):
    vm: str = ""
    vm_name: str | None = None
    disk: str = ""
    waits: bool = False


class VolumeView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    size_gib: int = 0
    pool: str = ""
    node: str | None = None
    vm: str | None = None
    vm_name: str | None = None
    disk: str = ""
    protected: bool = False
    deleting: bool = False
    salvage: SalvageView | None = None
    outdated: str = ""
    encrypted: bool = False


class NodeAnswer(Struct, frozen=True):
    node: str = ""
    node_name: str = ""
    allows: bool = False
    error: str = ""


class PlacementRuleAnswers(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    nodes: tuple[NodeAnswer, ...] = ()


class PlacementRuleView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    expression: str = ""
    message: str = ""


class PriceListView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    description: str = ""
    first_month: str = ""
    currency: str = ""
    decimals: int = 0
    vcpu_hour: str | None = None
    memory_gib_hour: str | None = None
    flavor_hour: dict[str, str] = {}
    device_hour: dict[str, str] = {}
    disk_gib_month: dict[str, str] = {}
    snapshot_gib_month: dict[str, str] = {}
    address_month: str | None = None
    label_hour: dict[str, str] = {}
    label_month: dict[str, str] = {}
    cloud: str | None = None
    bills_stopped: bool = False
    billing_unit_s: int | None = None
    warnings: tuple[str, ...] = ()


class CatalogEntryView(Struct, frozen=True):
    name: str = ""
    description: str = ""
    url: str = ""
    checksum_url: str = ""
    login: str = ""
    cpu_level: str = ""
    internal: bool = False
    custom: bool = False


class CatalogMirror(Struct, frozen=True):
    url: str | None = None
    internal: bool = False


class ImageCatalogView(Struct, frozen=True):
    entries: tuple[CatalogEntryView, ...] = ()
    mirror: CatalogMirror = CatalogMirror()


class CapturePlan(Struct, frozen=True):
    images: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
