"""Tests orders at CAs that are slow to know their own objects, or that fail a challenge quietly."""

from __future__ import annotations

import json
from collections import Counter

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from controlplane.features.certificate.keys import decrypt_key
from controlplane.features.certificate.reconcilers import OrderCertificate
from controlplane.features.certificate.serving import stored_certificate
from controlplane.features.certificate.transport import AcmeResponse, AcmeTransport
from tests.sim.virtual_loop import run_virtual
from tests.worlds.api.proxy import set_proxy
from tests.worlds.api.world import BORN, World
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.certificates import HOST, Issued

CA = "https://ca.test/"
REFUSED = {"type": "urn:ietf:params:acme:error:connection", "detail": "port 80 is closed"}


class ScriptedCa(AcmeTransport):
    """``unknown`` counts the 404s that each path still gets; ``stale`` are an order's next states.

    With ``failed_as``, a challenge that was answered has that status and an error.
    """

    def __init__(self, world):
        self.world, self.status, self.failed_as = world, "pending", ""
        self.unknown, self.requests, self.stale = Counter(), Counter(), []

    async def send(self, acme, url, body=b""):
        path, headers = url.removeprefix(CA), {"replay-nonce": "n", "location": f"{CA}order"}
        if self.unknown[path] > 0:
            self.unknown[path] -= 1
            return AcmeResponse(404, headers, b'{"detail": "not found"}')
        self.requests[path] += 1
        if path == "certificate":
            order = stored_certificate(self.world.state).acme.order
            key = load_pem_private_key(decrypt_key(self.world.context.encryptor, order.key), None)
            return AcmeResponse(200, headers, Issued(start=BORN, key=key).pem.encode())
        return AcmeResponse(200, headers, json.dumps(self._answer(path)).encode())

    def _answer(self, path):
        if path == "challenge" and not self.failed_as:
            self.status = "ready"
        elif path == "finalize":
            self.status = "valid"
        elif path == "authorization":
            challenge = {"type": "http-01", "url": f"{CA}challenge", "status": "pending"}
            if self.failed_as and self.requests["challenge"]:
                challenge |= {"status": self.failed_as, "error": REFUSED}
            return {"status": "pending", "challenges": [challenge]}
        elif path == "order":
            status = self.stale.pop() if self.stale and self.status == "valid" else self.status
            urls = {name: CA + name for name in ("finalize", "certificate")}
            return {"status": status, "authorizations": [f"{CA}authorization"], **urls}
        return {name: CA + name for name in ("newNonce", "newAccount", "newOrder")}

    def attempt(self):
        """Run the leader's next attempt, and return the record."""
        world = self.world
        world.clock.at = stored_certificate(world.state).acme.due_at or world.clock.at
        encryptor = world.context.encryptor
        term = term_parts(state=world.state, applier=world, clock=world.clock, encryptor=encryptor)
        term.ports[AcmeTransport] = self
        run_virtual(OrderCertificate(term).reconcile())
        return stored_certificate(world.state)


@pytest.fixture
async def ca():
    world = World()
    set_proxy(world, public_url=f"https://{HOST}:8443")
    async with world.client() as client:
        body = {"acme": {"agree_tos": True, "directory": f"{CA}directory"}}
        assert (await client.put("/api/v1/cluster/certificate", json=body)).status_code == 200
    return ScriptedCa(world)


@pytest.mark.parametrize("status", ["pending", "processing"])
def test_error_of_a_challenge_that_stays_open_is_reported(ca, status):
    ca.failed_as = status
    assert "port 80 is closed (connection)" in ca.attempt().acme.error


def test_open_challenge_is_answered_again_by_the_next_attempt(ca):
    ca.failed_as = "pending"
    ca.attempt()
    ca.failed_as = ""
    assert ca.attempt().issued is not None
    assert ca.requests["newOrder"] == 1


def test_order_succeeds_at_a_ca_whose_replicas_lag(ca):
    ca.unknown.update(dict.fromkeys(("order", "authorization", "finalize", "certificate"), 3))
    ca.stale = ["ready"]
    assert ca.attempt().issued is not None
    assert ca.requests["finalize"] == 1


@pytest.mark.parametrize(("path", "attempts"), [("order", 1), ("certificate", 5)])
def test_order_with_a_missing_part_is_kept_only_if_finalized_and_not_for_ever(ca, path, attempts):
    ca.unknown[path] = 1000
    kept = [ca.attempt().acme.order is not None for _ in range(attempts)]
    assert kept == [True] * (attempts - 1) + [False]
