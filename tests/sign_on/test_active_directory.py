"""Tests logins at Samba as an Active Directory, through the API and the real ldapsearch."""

from __future__ import annotations

import uuid

import pytest

from controlplane.features.sign_on.network import NetworkTransport
from shared.records.identity import User
from tests.lab.own_network import own_network
from tests.sign_on.directory_contract import DirectoryContract
from tests.sign_on.office import HOME, Office, refusal
from tests.sign_on.samba import DOMAIN, ROOT, STAFF, running_samba
from tests.sign_on.slapd import password_of

pytestmark = [pytest.mark.long, pytest.mark.lab]


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    with own_network(), running_samba(tmp_path_factory.mktemp("samba")) as pem:
        yield pem


@pytest.fixture
async def office(ca):
    return await office_at(ca)


async def office_at(ca, rules=("ops", "staff"), **changes):
    body = {"ldap": ["ldaps://127.0.0.1"], "base": ROOT, "ca": ca, **changes}
    return await Office(NetworkTransport()).begin(body, *rules)


class TestSamba(DirectoryContract):
    spellings = ("bob", "BOB", "CORP\\bob", f"Bob@{DOMAIN.upper()}")


async def test_groups_within_groups_count_by_name_and_by_dn(ca):
    dn = f"cn=ops,cn=users,{ROOT.lower()}"
    office = await office_at(ca, ("Büro", "staff", dn, "Domain Users"), ldap=["ldap://127.0.0.1"])
    # The primary group is in no list of members.
    assert await office.groups_of("ada") == {"büro", "staff", dn}
    (ada,) = office.state.all_of(User)
    assert (ada.record.name, ada.record.description) == ("ada", "Ada Løvelace")
    assert uuid.UUID(ada.record.logins[0].subject).version == 4


async def test_a_principal_name_in_another_domain_is_the_same_account(office):
    first = await office.log_in("Grace.Hopper@example.org", password_of("grace"))
    second = await office.log_in("grace")
    assert (first.json()["user"], first.json()["user_name"]) == (second.json()["user"], "grace")


async def test_a_base_that_is_an_ou_keeps_others_out_and_groups_in(ca, office):
    narrow = await office_at(ca, base=STAFF)
    assert await narrow.groups_of("ada") == {"ops", "staff"}
    assert f"the account is not below {STAFF}" in refusal(await narrow.log_in("guest1"))
    assert await office.groups_of("guest1") == {"staff"}


async def test_a_name_of_two_accounts_lets_neither_in_as_the_other(ca):
    """The account's name of one is the principal name of another, who is not below the base."""
    office = await office_at(ca, base=STAFF)
    answers = [
        await office.log_in("margaret", password_of(each)) for each in ("margaret", "guest2")
    ]
    assert [each.status_code for each in answers] == [401, 401]
    assert any("two directory accounts" in each.text for each in answers)
    assert await office.groups_of("m.hamilton@example.org", password_of("margaret")) == {"staff"}


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("disabled", "is disabled"),
        ("expired", "has expired"),
        ("fresh", "requires a password change"),
    ],
)
async def test_an_account_that_cannot_log_in_gets_its_own_answer(office, name, why):
    answer = refusal(await office.log_in(name))
    assert answer.startswith(f"sign_on_refused: the account in the directory {why}")


async def test_guesses_by_both_names_and_two_providers_lock_no_known_account(ca, office):
    await office.begin({"name": "other", "ldap": ["ldap://127.0.0.1"], "base": STAFF, "ca": ca})
    assert (await office.log_in("alan")).status_code == 201
    names = ("alan.turing@example.org", "alan@corp", "alan", "CORP\\alan.turing@example.org")
    statuses = await office.guess(*names, provider="other")
    statuses += await office.guess(*names) + await office.guess(*names, address=HOME)
    assert statuses.count(401) == 4
    office.wait(minutes=30)
    assert (await office.log_in("alan")).status_code == 201


async def test_guesses_by_both_names_lock_no_account_that_has_never_logged_in(office):
    statuses = await office.guess(*("edsger", "e.dijkstra@example.org") * 3)
    assert statuses.count(401) == 4
    office.wait(minutes=30)
    assert (await office.log_in("edsger")).status_code == 201


async def test_a_namesake_s_logins_lock_no_account(office):
    for _ in range(5):
        await office.log_in("barbara@example.org", password_of("namesake"))
        await office.guess("barbara")
    office.wait(minutes=30)
    assert (await office.log_in("barbara")).status_code == 201
