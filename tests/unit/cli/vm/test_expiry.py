"""Tests the expiry options of `novacron vm create` and `vm set` on the real API."""

from __future__ import annotations

import json
import re
from datetime import datetime, timedelta

import pytest

from tests.worlds.cli.fake_api import served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi

__all__ = ["cell"]

CREATE = "vm create test-1 --vcpus 1 --memory 256 --kernel tiny-kernel --stopped"


@pytest.fixture
def admin(cell, tmp_path):
    directory, api = cell.root / "replicas" / "r1", RealApi()
    api.world.join("n1")
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        person = Person(api, cell, tmp_path / "admin")
        person.environ["NOVACRON_TOKEN"] = api.world.token
        yield person
    api.loop.close()


def shown(admin):
    return json.loads(admin.does("vm show test-1 -o json"))


def test_expiry_is_set_shown_postponed_and_cancelled(admin):
    created = admin.does(f"{CREATE} --for 8h --keep-for 2d --once --ha-priority 700")
    assert "or when its guest powers itself off, and is then kept for 2d" in created
    vm = shown(admin)
    until = datetime.fromisoformat(vm["expiry"]["until"])
    assert until - datetime.fromisoformat(vm["created_at"]) == timedelta(hours=8)
    assert vm["spec"]["ha"]["priority"] == 700
    deletion = f"{until + timedelta(days=2):%Y-%m-%dT%H:%M:%SZ}: delete (expiry)"
    assert deletion in admin.does("vm show test-1")

    day = until.date() + timedelta(days=30)
    assert f"expires at {day}T16:00:00Z" in admin.does(f"vm set test-1 --until {day}T18:00+02:00")
    admin.does(f"vm set test-1 --until {day}")
    expiry = shown(admin)["expiry"]
    assert f"{datetime.fromisoformat(expiry['until']).astimezone():%F %R}" == f"{day} 23:59"
    assert (expiry["keep_s"], expiry["once"]) == (2 * 86400, True)

    admin.does("vm protect test-1")
    assert "delete (expiry)" not in admin.does("vm show test-1")
    assert admin.does("vm set test-1 --no-expiry") == "test-1 does not expire\n"


def test_errors_name_their_options(admin):
    refusal = admin.fails(1, f"{CREATE} --until 2001-01-01 --for 8 --keep-for 5")
    assert "correct --for, --until, --keep-for" in refusal
    assert re.search("is in the past.*is only 8 s", refusal, re.DOTALL)
    assert "is not a date; write 2030-01-31" in admin.fails(2, f"{CREATE} --until tomorrow")
    assert "--no-expiry excludes" in admin.fails(2, "vm set test-1 --no-expiry --for 1h")


def test_bare_number_stays_seconds_and_gets_a_warning_with_the_times(admin):
    admin.does(f"{CREATE} --for 90 --keep-for 90")
    assert "--for 90 means 90 seconds (for days, write 90d)" in admin.stderr
    assert "expires at 2026-11-01T12:01:30Z" in admin.stderr
    assert "deleted from 2026-11-01T12:03:00Z" in admin.stderr

    admin.does("vm set test-1 --keep-for 600")
    assert "--keep-for 600 means 600 seconds" in admin.stderr
    admin.does("vm set test-1 --for 90s")
    assert admin.stderr == ""
