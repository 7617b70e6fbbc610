"""Deletes a hub's tenant that is in other cells, if each of them says that it owns nothing."""

from __future__ import annotations

from contextlib import suppress

from ..errors import ApiError, ClientError
from ..retries import SystemClock
from .approval import ChangeRefused
from .inventory import Inventory, path_of
from .shapes import Fields

# A reachable cell has every change of the hub within seconds.
POLL_S = 0.25
POLLS_MAX = 120


def delete_with_cells(inventory: Inventory, view: Fields) -> None:
    """Take a tenant out of its cells and delete it; if that is refused, it keeps them.

    Raises ClientError.
    """
    path, cells = path_of("tenant", view["id"]), view["cells"]
    # The hub too: leaving the cells ends sessions there, so the deletion should not fail then.
    asked = [*(cell["name"] for cell in inventory.all("cell") if cell["is_hub"]), *cells]
    _require_empty(inventory, view, asked, has_left=False)
    if inventory.send("GET", path)["cells"] != cells:
        raise ChangeRefused(f"the cells of tenant {view['name']} have just changed: try again")
    inventory.send("PATCH", path, {"cells": []})
    try:
        # Until a cell has that change, the tenant's members can still create something there.
        _require_empty(inventory, view, cells, has_left=True)
        inventory.send("DELETE", path)
    except ClientError:
        with suppress(ClientError):
            inventory.send("PATCH", path, {"cells": cells})
        raise


def _require_empty(inventory: Inventory, view: Fields, cells: list[str], *, has_left: bool) -> None:
    found = (_obstacle(inventory, view, cell, has_left=has_left) for cell in cells)
    if obstacles := list(filter(None, found)):
        raise ChangeRefused(
            f"tenant {view['name']} cannot be deleted: {'; '.join(obstacles)}. Empty it, or leave "
            f"behind what other cells have: novacron tenant set {view['name']} --cells ''"
        )


def _obstacle(inventory: Inventory, view: Fields, cell: str, *, has_left: bool) -> str:
    """With ``has_left``, only an answer counts in which the cell no longer shares the tenant."""
    path = path_of("cell", cell) + path_of("tenant", view["id"])
    for _ in range(POLLS_MAX):
        try:
            answer = inventory.send("GET", path)
        except ApiError as error:
            return f"cell {cell} could not be asked what it owns there ({error.problem.detail})"
        if not has_left or answer["name"] is None:
            break
        SystemClock().sleep(POLL_S)
    else:
        return f"cell {cell} has not taken the tenant out yet (novacron cell show {cell})"
    if (owned := answer.get("owned")) is None:
        return f"cell {cell} cannot tell what it owns there before its upgrade to 0.8"
    return f"it still has {', '.join(f'{kind}s' for kind in owned)} in {cell}" if owned else ""
