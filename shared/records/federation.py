"""Records a federation: the hub's list of cells, and what a member has from its hub."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct, field

from shared.model import Record
from shared.records.identity import Role
from shared.text.open_enum import OpenEnum

# The ids of the records of which a cluster has at most one.
HUB_KEY = "hub-key"
MEMBERSHIP = "membership"
CELL_TOKEN = "join-token"


class CellState(OpenEnum):
    """``left``: the cell has ended its membership itself. Only a joined cell gets requests."""

    JOINING = "joining"
    JOINED = "joined"
    LEAVING = "leaving"
    LEFT = "left"
    UNKNOWN = "unknown"


class DirectoryNumber(Struct, frozen=True, order=True, gc=False):
    """The hub's epoch and revision when it made a directory; later ones compare greater."""

    epoch: int
    revision: int


class Cell(Record, frozen=True, kw_only=True):
    """A cluster in the hub's list, which has the hub too. ``ca`` is a PEM bundle.

    ``directory`` is the last one that the cell has confirmed; it lacks a later one since
    ``behind_since``. ``problem`` says why the last call failed. ``withheld`` has, by account, the
    roles that the cell accepts where these are less than the hub grants. While the cell joins,
    ``secret`` is its token, encrypted with ``key_id``.
    """

    name: str
    cell_id: str
    created_at: datetime
    updated_at: datetime
    endpoints: tuple[str, ...] = ()
    ca: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    at_most: Role = Role.OPERATOR
    state: CellState = CellState.JOINING
    is_hub: bool = False
    release: str = ""
    directory: DirectoryNumber | None = None
    behind_since: datetime | None = None
    problem: str = ""
    withheld: dict[str, dict[str, Role]] = field(default_factory=dict)
    secret: bytes = b""
    key_id: str = ""


class HubKey(Record, frozen=True, kw_only=True):
    """The key that signs assertions (Ed25519); ``private`` is encrypted with ``key_id``."""

    public: bytes
    private: bytes
    key_id: str


class CellToken(Record, frozen=True, kw_only=True):
    """Lets one hub take this cluster in. ``same`` has the ids of the tenants to share, by name."""

    sha256: str
    at_most: Role
    same: dict[str, str] = field(default_factory=dict)
    expires_at: datetime


class Membership(Record, frozen=True, kw_only=True):
    """Makes this cluster a member. ``cell`` is the id of its ``Cell`` record at the hub.

    ``public`` is the hub's key. ``at_most`` caps every role from the hub. With ``leaving`` nothing
    from the hub counts any more, and the record lasts until all copies are released.
    ``trusted_cas`` is the digest of the CA bundle that the hub has last confirmed.
    """

    cell: str
    name: str
    labels: dict[str, str] = field(default_factory=dict)
    hub_cell_id: str
    hub_name: str
    public: bytes
    at_most: Role
    same: dict[str, str] = field(default_factory=dict)
    created_at: datetime
    directory: DirectoryNumber | None = None
    directory_at: datetime | None = None
    leaving: bool = False
    trusted_cas: str = ""


class HubCopy(Record, frozen=True, kw_only=True):
    """What a member knows of one account or tenant of the hub, whose ``id`` it has.

    It outlasts the copy. ``local`` is the id of the copy, and ``digest`` that of the directory's
    entry; empty once the hub has withdrawn it. ``roles`` are those accepted, by the hub's tenant
    ids. ``ended_in`` has the hub's epoch in which a role was lowered, or ENABLED ended; ``is_held``
    while that overrides the entry. ``providers`` identifies this cluster's identity providers when
    the logins were copied. ``enabled_in`` is the epoch in which it last became enabled.
    """

    local: str = ""
    digest: str = ""
    enabled: bool = False
    enabled_in: int = 0
    disabled_here: bool = False
    roles: dict[str, Role] = field(default_factory=dict)
    ended_in: dict[str, int] = field(default_factory=dict)
    is_held: bool = False
    providers: str = ""
