"""Changes the hub's list of cells."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.features.federation.commands.labels import keep_labels
from shared.errors import NameTaken, StateConflict
from shared.records.federation import (
    HUB_KEY,
    MEMBERSHIP,
    Cell,
    CellState,
    DirectoryNumber,
    HubKey,
    Membership,
)
from shared.records.identity import Role

FEDERATION = Author("federation")


class AddCell(Struct, frozen=True, kw_only=True, tag="add_cell"):
    """Records a cell as joining, before it is told; returns its id.

    ``hub`` and ``key`` are stored with the first one. Raises NameTaken, StateConflict,
    UpgradeUnfinished.
    """

    cell: Cell
    hub: Cell
    key: HubKey
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "federation")
        membership = transaction.find(Membership, MEMBERSHIP)
        if membership is not None:
            raise StateConflict(
                f"this cluster is a member of the hub {membership.hub_name}, so it cannot be a "
                "hub: join the cell there"
            )
        if transaction.find(HubKey, HUB_KEY) is None:
            transaction.put(self.key)
            make_named(transaction, self.hub, self.by)
        for other in transaction.all_of(Cell):
            if other.cell_id == self.cell.cell_id:
                raise StateConflict(
                    f"cell {other.name} has the same cell id, {other.cell_id}: this is that "
                    f"cluster, or a copy restored from its backup. To join it again, run novacron "
                    f"cell rm {other.name} first"
                )
        return make_named(transaction, self.cell, self.by)


class ChangeCell(Struct, frozen=True, kw_only=True, tag="change_cell"):
    """Returns the cell's id; None keeps a value. Raises NotFound, NameTaken, UpgradeUnfinished."""

    cell_id: str
    name: str | None = None
    labels: dict[str, str] | None = None
    endpoints: tuple[str, ...] | None = None
    ca: str | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cell = transaction.resource(Cell, self.cell_id)
        if self.ca is not None:
            require_level(transaction, REVIEW_LEVEL, "setting the CA of a cell")
        if self.name and self.name != cell.name and transaction.by_name(Cell, self.name):
            raise NameTaken(f"the name {self.name!r} is taken by another cell")
        changed = replace(
            cell,
            name=self.name or cell.name,
            labels=cell.labels if self.labels is None else self.labels,
            endpoints=self.endpoints or cell.endpoints,
            ca=self.ca or cell.ca,
        )
        return change_named(transaction, "cell", changed, self.by)


class RemoveCell(Struct, frozen=True, kw_only=True, tag="remove_cell"):
    """Begins to remove a cell, or with ``at_once`` deletes it untold; returns its id.

    The hub's own record goes last, with its key. Raises NotFound, StateConflict.
    """

    cell_id: str
    at_once: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cell = transaction.resource(Cell, self.cell_id)
        if cell.is_hub:
            if others := sorted(it.name for it in transaction.all_of(Cell) if not it.is_hub):
                raise StateConflict(f"{cell.name} is the hub: remove {', '.join(others)} first")
            keep_labels(transaction, cell)
            transaction.delete(HubKey, HUB_KEY)
        if cell.is_hub or self.at_once:
            return delete_named(transaction, cell, self.by)
        leaving = replace(cell, state=CellState.LEAVING, secret=b"", key_id="")
        return change_named(transaction, "cell", leaving, self.by)


class ObserveCell(Struct, frozen=True, kw_only=True):
    """Records the result of a call to a cell that was in the state ``was``; None keeps a value.

    ``ca`` is what the cell reported over a connection that was verified with ``verified_with``. It
    does not replace a CA that an administrator has set since.
    """

    cell_id: str
    was: CellState
    state: CellState | None = None
    problem: str = ""
    is_behind: bool = False
    release: str | None = None
    at_most: Role | None = None
    directory: DirectoryNumber | None = None
    withheld: dict[str, dict[str, Role]] | None = None
    ca: str | None = None
    verified_with: str = ""

    def decide(self, transaction: Transaction) -> None:
        cell = transaction.find(Cell, self.cell_id)
        if cell is None or cell.state is not self.was:
            return
        state = self.state or cell.state
        changed = replace(
            cell,
            state=state,
            problem=self.problem,
            behind_since=(cell.behind_since or transaction.now) if self.is_behind else None,
            release=self.release or cell.release,
            at_most=self.at_most or cell.at_most,
            directory=self.directory or cell.directory,
            withheld=cell.withheld if self.withheld is None else self.withheld,
        )
        if self.ca and self.ca != cell.ca == self.verified_with:
            changed = replace(changed, ca=self.ca)
            transaction.event("cell.changed", cell.id, FEDERATION, name=cell.name)
        if state is not cell.state:
            changed = replace(changed, secret=b"", key_id="")
            kind = "cell.joined" if state is CellState.JOINED else "cell.left"
            transaction.event(kind, cell.id, FEDERATION, name=cell.name)
        if changed != cell:
            transaction.put(changed)
