"""Tests the rules that keep a rollback to vSphere possible: licences and login retries."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from vault.vsphere.licences import start_risk
from vault.vsphere.session import is_retry_due

NOW = datetime(2026, 1, 1, tzinfo=UTC)
PAST, SOON, LATER = (NOW + timedelta(hours=hours) for hours in (-1, 23, 25))


def licence(edition="esx.standard", **values):
    properties = [SimpleNamespace(key=key, value=value) for key, value in values.items()]
    return SimpleNamespace(editionKey=edition, properties=properties)


@pytest.mark.parametrize(
    ("licences", "code"),
    [
        ([licence()], None),
        ([licence(expirationDate=PAST)], "cannot_start"),
        ([licence(expirationDate=SOON)], "may_not_start"),
        ([licence(expirationDate=LATER, expirationMinutes=37)], None),
        ([licence(expirationHours=0, expirationMinutes=0)], "cannot_start"),
        ([licence(expirationHours=0, expirationMinutes=37)], "may_not_start"),
        ([licence(expirationDate=PAST), licence()], None),
        ([licence(expirationDate=PAST), licence(ProductName="VMware VSAN")], "cannot_start"),
        ([licence("eval")], "cannot_start"),
        ([], "may_not_start"),
    ],
)
def test_licence_tells_whether_a_guest_could_start_again(licences, code):
    risk = start_risk(licences, licence(expirationHours=0), NOW)
    assert (risk and risk[0]) == code


@pytest.mark.parametrize(
    ("refusals", "age_s", "is_due"),
    [(1, 0, True), (2, 299, False), (2, 300, True), (3, 1800, False), (3, 1860, True)],
)
def test_refused_password_is_retried_rarely(refusals, age_s, is_due):
    assert is_retry_due(refusals, age_s) == is_due


def test_password_is_never_refused_a_fifth_time():
    assert not is_retry_due(4, 1e9)
