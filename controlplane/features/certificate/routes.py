"""Defines the routes of the public certificate."""

from __future__ import annotations

from controlplane.api.route import Route, delete, get, post, put
from controlplane.features.certificate import services

PATH = "/cluster/certificate"

ROUTES: tuple[Route, ...] = (
    get(PATH, services.get_certificate, "Get the certificate of the public URL"),
    put(
        PATH,
        services.set_certificate,
        "Upload a certificate for the public URL, or have one ordered by ACME",
        secrets=frozenset({"key"}),
    ),
    delete(PATH, services.remove_certificate, "Remove the public certificate and its ACME account"),
    post(f"{PATH}/actions/renew", services.renew_certificate, "Renew the ACME certificate now"),
)
