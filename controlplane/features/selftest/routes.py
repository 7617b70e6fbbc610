"""Defines the routes of self-tests."""

from __future__ import annotations

from controlplane.api.route import Route, get, post
from controlplane.features.selftest.services import selftests

ROUTES: tuple[Route, ...] = (
    get("/selftests", selftests.list_selftests, "List the reports of self-tests, newest first"),
    get("/selftests/{selftest}", selftests.get_selftest, "Get the report of a self-test"),
    post(
        "/selftests",
        selftests.start_selftest,
        "Test nodes and pools with small VMs, which are deleted afterwards",
        plan=selftests.plan_selftest,
    ),
)
