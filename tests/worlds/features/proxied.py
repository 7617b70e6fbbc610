"""Makes one world a member of another by writing the records, for tests of the proxy alone."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from controlplane.features.federation.hub_key import PRIVATE_BYTES, hub_key
from shared.model import Record
from shared.records.federation import MEMBERSHIP, Cell, CellState, HubCopy, Membership
from shared.records.identity import WHOLE_CLUSTER, Role, Tenant, User
from shared.version import VERSION
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import BORN, World
from tests.worlds.features.federation import Site

_DATES: dict[str, Any] = {"created_at": BORN, "updated_at": BORN}


class Member:
    """``world`` as a member of ``hub``, reached at ``url``."""

    def __init__(self, hub: Site, world: World, name: str, url: str) -> None:
        self.hub, self.world = hub, world
        key = hub_key(hub.context.encryptor, bytes(PRIVATE_BYTES))
        joined = {"state": CellState.JOINED, "at_most": Role.CLUSTER_ADMIN, **_DATES}
        own = Cell(id="cell-hub", name=hub.name, cell_id=hub.cell_id, is_hub=True, **joined)
        self.cell = Cell(
            id=hub.ids.new("cell"),
            name=name,
            cell_id=world.state.cluster().cell,
            endpoints=(url,),
            ca=world.context.issuer.ca.decode(),
            release=VERSION,
            **joined,
        )
        put(hub, key, own, self.cell)
        membership = Membership(
            id=MEMBERSHIP,
            cell=self.cell.id,
            name=name,
            hub_cell_id=hub.cell_id,
            hub_name=hub.name,
            public=key.public,
            at_most=Role.CLUSTER_ADMIN,
            created_at=BORN,
        )
        put(world, membership)
        # By their ids in the member, the places of roles at the hub.
        self.places = {WHOLE_CLUSTER: self.cell.id}

    def share_tenant(self, tenant_id: str) -> None:
        tenant = self.world.state.find(Tenant, tenant_id)
        at_hub = Tenant(
            id=self.hub.ids.new("tenant"), name=tenant.name, cells=(self.cell.id,), **_DATES
        )
        self.places[tenant_id] = at_hub.id
        put(self.hub, at_hub)
        put(self.world, replace(tenant, hub_id=at_hub.id), HubCopy(id=at_hub.id, local=tenant_id))

    def share_user(self, user_id: str) -> str:
        """Turn a user into the copy of a new one at the hub, and return that one's id."""
        user = self.world.state.find(User, user_id)
        roles = {self.places[place]: role for place, role in user.roles.items()}
        at_hub = User(id=self.hub.ids.new("user"), name=user.name, roles=roles, **_DATES)
        put(self.hub, at_hub)
        put(self.world, replace(user, hub_id=at_hub.id), HubCopy(id=at_hub.id, local=user_id))
        return at_hub.id

    def add_user(self, name: str, role: Role) -> tuple[str, str]:
        """Return the id and the API key of a user of the hub with a role only in this member."""
        user_id = self.share_user(make_user(self.world, name, {WHOLE_CLUSTER: role}))
        return user_id, token_of(self.hub, user_id)


def put(world: World, *records: Record) -> None:
    for record in records:
        world.state.put(record, world.state.revision)
