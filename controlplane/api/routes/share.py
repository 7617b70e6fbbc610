"""Defines the routes that share objects with tenants."""

from __future__ import annotations

from controlplane.api.route import Route, get, put
from controlplane.services.identity import shares

_SHARE = "/shares/{kind}/{name}"

ROUTES: tuple[Route, ...] = (
    get(_SHARE, shares.get_share, "Show which tenants may use an object besides its owner"),
    put(
        _SHARE,
        shares.set_share,
        "Set which tenants may use a network, pool, node, image, flavor or template",
    ),
)
