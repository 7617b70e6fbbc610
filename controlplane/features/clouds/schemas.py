"""Defines the requests and answers about clouds. Money is text, without traffic and taxes."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from shared.parts.cloud_instance import InstanceState
from shared.providers.port import ResourceType
from shared.records.clouds import MAPPINGS_MAX, UNCONFIRMED_MAX
from shared.records.price_lists import Money
from shared.text.names import Name, OneLine, Reference
from shared.text.units import KIB

KeyText = Annotated[str, Meta(min_length=1, max_length=16 * KIB)]
ProviderName = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=255,
        pattern=r"^[^\x00-\x20\x7f]([^\x00-\x1f\x7f]*[^\x00-\x20\x7f])?$",
        description="an id or a name at the provider",
    ),
]
Mappings = Annotated[dict[Name, ProviderName | None], Meta(max_length=MAPPINGS_MAX)]


class NewCloud(Struct, frozen=True, kw_only=True):
    """``url`` is ``aws://REGION`` or ``openstack://HOST/v3``. ``key`` is the text of the
    provider's credentials file; the API never returns it. ``endpoint`` is a URL that replaces the
    provider's own. While it is ``read_only``, nothing is changed there.
    """

    name: Name
    url: OneLine
    key: KeyText
    region: OneLine = ""
    endpoint: OneLine = ""
    read_only: bool = False


class CloudPatch(Struct, frozen=True, kw_only=True):
    """Changes to a cloud; null removes an entry. A new ``key`` must be of the same account.

    ``images`` and ``flavors`` map the cluster's names to the provider's images and instance types,
    and ``networks`` to ``NETWORK[/SECURITY-GROUP…][/public]``. ``limits`` are monthly, by tenant.
    ``clear_unconfirmed`` has the VM ids of unconfirmed creations that were checked at the provider.
    """

    key: KeyText | None = None
    read_only: bool | None = None
    images: Mappings = {}
    flavors: Mappings = {}
    networks: Mappings = {}
    limits: Annotated[dict[Reference, Money | None], Meta(max_length=MAPPINGS_MAX)] = {}
    clear_unconfirmed: Annotated[tuple[Reference, ...], Meta(max_length=UNCONFIRMED_MAX)] = ()


class CloudPlan(Struct, frozen=True, kw_only=True):
    """The result of a login. ``missing`` are the permissions that the credentials lack, and
    ``untested`` those that cannot be tested without a change.
    """

    account: str
    region: str
    missing: tuple[str, ...] = ()
    untested: tuple[str, ...] = ()


class CloudLimitView(Struct, frozen=True, kw_only=True):
    """A tenant at a cloud. ``this_month`` and ``next_month`` are its costs if all its VMs there
    run from now on; ``percent`` is the higher one's share of the ``limit``. ``unpriced`` names the
    VMs whose cost is unknown, and so missing from these figures.
    """

    tenant: str
    tenant_name: str
    vms: int
    limit: str
    spent: str
    this_month: str
    next_month: str
    percent: int
    unpriced: tuple[str, ...]


class UnconfirmedCreationView(Struct, frozen=True, kw_only=True):
    """Attempts to create a VM that got no answer. Up to ``instances`` instances may exist without
    a record, with ``tag`` as the value of the tag ``novacron``. They count against the limit.
    """

    vm: str
    vm_name: str
    tenant: str
    tag: str
    since: datetime
    instances: int


class CloudView(Struct, frozen=True, kw_only=True):
    """An account at a provider. Tenants see its maps and their own limit, and no ``account``.

    ``problem`` says why calls have failed since ``problem_since``. ``listed_at`` is when its
    instances were last listed, to within ten minutes. Each of this cluster's instances has the tag
    ``novacron``, whose value begins with ``tag_prefix``. ``warnings`` are returned only when
    credentials are set.
    """

    id: str
    name: str
    created_at: datetime
    updated_at: datetime
    provider: str
    url: str
    region: str
    endpoint: str
    account: str
    tag_prefix: str
    read_only: bool
    images: dict[str, str]
    flavors: dict[str, str]
    networks: dict[str, str]
    currency: str | None
    limits: tuple[CloudLimitView, ...]
    listed_at: datetime | None
    problem: str
    problem_since: datetime | None
    unconfirmed: tuple[UnconfirmedCreationView, ...] = ()
    warnings: tuple[str, ...] = ()


class CloudList(Struct, frozen=True, kw_only=True):
    items: tuple[CloudView, ...]
    next_cursor: str | None
    revision: str


class CloudResourceView(Struct, frozen=True, kw_only=True):
    """An instance, disk, snapshot or reserved address; ``instance`` is the one it is attached to.

    ``price`` is for a month, for an instance while it runs and without its disks; null is unknown.
    ``vm`` is the VM that it belongs to. An ``orphan`` has this cluster's tag, but no VM.
    ``refusal`` says why an instance cannot be adopted.
    """

    kind: ResourceType
    id: str
    name: str
    type: str
    price: str | None
    state: InstanceState | None = None
    size_gib: int = 0
    instance: str = ""
    vm: str | None = None
    vm_name: str | None = None
    orphan: bool = False
    refusal: str = ""


class CloudResourceList(Struct, frozen=True, kw_only=True):
    """Everything in a cloud's account and region. ``unlisted`` says why a kind is missing."""

    as_of: datetime
    currency: str | None
    items: tuple[CloudResourceView, ...]
    unlisted: dict[str, str]


class AdoptInstanceOrder(Struct, frozen=True, kw_only=True):
    """``instance`` is the provider's id. The VM belongs to the request's tenant."""

    instance: Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[A-Za-z0-9-]+$")]
