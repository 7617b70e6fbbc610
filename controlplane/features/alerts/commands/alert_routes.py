"""Creates and deletes the notification routes of alerts."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, STORAGE_LEVEL, require_level
from shared.errors import StateConflict
from shared.records.alerts import ROUTES_MAX, AlertRoute
from shared.records.webhooks import Form


class CreateAlertRoute(Struct, frozen=True, kw_only=True, tag="create_alert_route"):
    """Returns the route's id. Raises NameTaken, StateConflict, UpgradeUnfinished.

    ``route`` is complete except for its id and its time.
    """

    route: AlertRoute
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "alert routes")
        if self.route.form is not Form.STANDARD:
            require_level(transaction, STORAGE_LEVEL, "an alert route to a chat")
        if sum(1 for _ in transaction.all_of(AlertRoute)) >= ROUTES_MAX:
            raise StateConflict(f"the limit of {ROUTES_MAX} alert routes is reached: delete one")
        return make_named(transaction, self.route, self.by)


class DeleteAlertRoute(Struct, frozen=True, kw_only=True, tag="delete_alert_route"):
    """Returns the route's id. Raises NotFound."""

    route_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        route = transaction.resource(AlertRoute, self.route_id)
        return delete_named(transaction, route, self.by)
