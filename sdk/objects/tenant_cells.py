"""Deletes a hub's tenant that is in other cells, if each of them says that it owns nothing."""

from __future__ import annotations

from contextlib import suppress

from ..errors import ApiError, ClientError
from .approval import ChangeRefused
from .inventory import Inventory, path_of
from .shapes import Fields


def delete_with_cells(inventory: Inventory, view: Fields) -> None:
    """Take a tenant out of its cells and delete it; if that is refused, it keeps them.

    Raises ClientError.
    """
    path, cells = path_of("tenant", view["id"]), view["cells"]
    # The hub too: leaving the cells ends sessions there, so the deletion should not fail then.
    asked = [*(cell["name"] for cell in inventory.all("cell") if cell["is_hub"]), *cells]
    if obstacles := list(filter(None, (_obstacle(inventory, view, cell) for cell in asked))):
        raise ChangeRefused(
            f"tenant {view['name']} cannot be deleted: {'; '.join(obstacles)}. Empty it, or leave "
            f"behind what other cells have: novacron tenant set {view['name']} --cells ''"
        )
    if inventory.send("GET", path)["cells"] != cells:
        raise ChangeRefused(f"the cells of tenant {view['name']} have just changed: try again")
    inventory.send("PATCH", path, {"cells": []})
    try:
        inventory.send("DELETE", path)
    except ApiError:
        with suppress(ClientError):
            inventory.send("PATCH", path, {"cells": cells})
        raise


def _obstacle(inventory: Inventory, view: Fields, cell: str) -> str:
    path = path_of("cell", cell) + path_of("tenant", view["id"])
    try:
        owned = inventory.send("GET", path).get("owned")
    except ApiError as error:
        return f"cell {cell} could not be asked what it owns there ({error.problem.detail})"
    if owned is None:
        return f"cell {cell} cannot tell what it owns there before its upgrade to 0.8"
    return f"it still has {', '.join(f'{kind}s' for kind in owned)} in {cell}" if owned else ""
