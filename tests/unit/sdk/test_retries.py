"""Tests which writes are repeated; ``tests/unit/cli/core/test_client.py`` has the usual cases."""

from __future__ import annotations

import itertools
import random
import re

import pytest

import sdk
from sdk import Client
from sdk.retries import ATTEMPTS, delays, is_repeatable
from tests.reference.client_routes import CLIENT_ROUTES
from tests.reference.sdk_methods import SAFE_TO_REPEAT
from tests.worlds.cli.fake_api import FakeApi, Reply, problem

CUT = Reply(b"", cut=True)
NO_LEADER = problem(503, "no_leader", retryable=True)


def test_the_attempts_always_outlast_an_election() -> None:
    for seed in range(100):
        assert 5 <= sum(itertools.islice(delays(random.Random(seed)), ATTEMPTS - 1)) <= 10


def test_a_write_is_repeatable_only_if_its_route_checks_keys() -> None:
    for route in CLIENT_ROUTES:
        is_safe = route.method == "GET" or f"{route.method} {route.path}" in SAFE_TO_REPEAT
        target = re.sub("[{}]", "", route.path) + "?a=b"
        expected = is_safe or (route.changes and not route.answers_once)
        assert is_repeatable(route.method, target) == expected, route.path


@pytest.mark.parametrize(
    "lost", [CUT, Reply(b"", 504), problem(503, "outcome_unknown", retryable=True)]
)
def test_a_write_that_ignores_keys_is_repeated_only_while_it_is_refused(
    client: Client, api: FakeApi, lost: Reply
) -> None:
    api.on("POST", "me/actions/begin-second-factor", NO_LEADER, lost, {})

    with pytest.raises(sdk.OutcomeUnknown) as caught:
        client.me.begin_second_factor()

    assert (len(api.sent("POST")), caught.value.key) == (2, "")


@pytest.mark.parametrize(
    ("later", "requests"), [(NO_LEADER, ATTEMPTS), (problem(401, "unauthenticated"), 2)]
)
def test_a_later_refusal_does_not_hide_an_unknown_outcome(
    client: Client, api: FakeApi, later: Reply, requests: int
) -> None:
    api.on("POST", "join-tokens", CUT, later)

    with pytest.raises(sdk.OutcomeUnknown) as caught:
        client.join_tokens.create()

    keys = [request.headers["idempotency-key"] for request in api.sent("POST")]
    assert keys == [caught.value.key] * requests


def test_a_late_response_does_not_lower_the_revision(client: Client, api: FakeApi) -> None:
    replies = (Reply({}, headers={"X-Novacron-Revision": at}) for at in ("1.10.7", "1.9.7"))
    api.on("GET", "me", *replies)

    for _ in range(3):
        client.me.get()

    assert api.requests[-1].headers["x-novacron-min-revision"] == "1.10.7"
