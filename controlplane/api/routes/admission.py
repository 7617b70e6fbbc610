"""Defines the routes for admitting nodes: join tokens, admissions, enrolment."""

from __future__ import annotations

from controlplane.api.route import Route, delete, get, post
from controlplane.services.node import admission

# Literal paths come before those with parameters, frequent requests first.
ROUTES: tuple[Route, ...] = (
    post(
        "/join-tokens",
        admission.make_join_token,
        "Create a single-use join token for a node",
        status=201,
    ),
    get("/join-tokens", admission.list_join_tokens, "List join tokens"),
    delete("/join-tokens/{token}", admission.withdraw_join_token, "Withdraw a join token"),
    get(
        "/admissions",
        admission.list_admissions,
        "List nodes that are admitted, pending approval or revoked",
    ),
    post(
        "/admissions/{name}/actions/approve",
        admission.approve,
        "Approve a node's pending join request",
    ),
    post("/admissions/{name}/actions/revoke", admission.revoke, "Revoke a node's certificates"),
    get(
        "/ca",
        admission.read_ca,
        "Get the cluster's CA certificate, which a joining node verifies by its fingerprint",
        text="application/x-pem-file",
    ),
    post("/enrolments", admission.enrol, "Join as a node, with a join token"),
)
