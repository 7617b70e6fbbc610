"""Tests how passwords for a directory are counted, and its people's second factor and accounts."""

from __future__ import annotations

import asyncio

import pyotp
import pytest
from msgspec.structs import replace

from controlplane.commands.identity.logins import ForgetLogins
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.sign_on.commands.password_attempts import (
    STRANGERS_MAX,
    CountGuess,
    SettleGuess,
)
from shared.errors import OutcomeUnknown
from shared.records.sign_on import Guesses
from shared.runtime.codec import pack
from tests.sign_on.directory_contract import DirectoryContract
from tests.sign_on.office import ELSEWHERE, HOME, Office, refusal
from tests.sign_on.own_provider import OFFICE
from tests.sign_on.slapd import password_of

UNLOCK = "/identity-providers/office/actions/unlock"
THREE = ("ada",) * 3


@pytest.fixture
async def office():
    """ada has logged in at ``HOME``, and bob never."""
    made = await Office().begin(OFFICE, "ops", "staff")
    await made.log_in("ada")
    return made


class TestOwnProvider(DirectoryContract):
    spellings = ("bob", "BOB", "CORP\\bob", "bob@example.test")


async def held_login(office, password):
    """Begin a login whose password has arrived; return it, and the event that lets it end."""
    bind, arrived, answered = office.provider.bind, asyncio.Event(), asyncio.Event()

    async def held(*arguments):
        office.provider.bind = bind
        try:
            return await bind(*arguments)
        finally:
            arrived.set()
            await answered.wait()

    office.provider.bind = held
    login = asyncio.create_task(office.log_in("ada", password))
    await asyncio.wait_for(arrived.wait(), 30)
    return login, answered


async def office_that_commits(commit):
    """``commit`` gets the office and each command."""
    office = Office()
    office.context = replace(office.context, execute=lambda command: commit(office, command))
    return await office.begin(OFFICE, "ops")


async def with_second_factor(office):
    """Return the token of ada's session, and her app."""
    token = (await office.log_in("ada")).json()["access_token"]
    begun = await office.ask_api("POST", "/me/actions/begin-second-factor", {}, token=token)
    app = pyotp.TOTP(begun.json()["secret"])
    first = {"code": app.at(office.clock.at)}
    await office.ask_api("POST", "/me/actions/confirm-second-factor", first, token=token)
    office.wait(minutes=1)
    return token, app


async def test_after_three_wrong_passwords_none_is_sent_for_thirty_minutes(office):
    assert await office.guess(*THREE) == [401] * 3
    calls = len(office.provider.calls)
    office.wait(minutes=29)
    refused = await office.log_in("ada", address=ELSEWHERE)
    assert "retry in 1 min, or ask" in refusal(refused)
    assert (refused.status_code, refused.headers["Retry-After"]) == (429, "60")
    assert len(office.provider.calls) == calls
    assert (await office.log_in("bob")).status_code == 201
    office.wait(minutes=1)
    assert (await office.log_in("ada", address=ELSEWHERE)).status_code == 201


async def test_a_name_that_may_be_one_of_two_gets_half_of_the_guesses(office):
    assert await office.guess("bob", "bob", "bob") == [401, 401, 429]
    await office.begin({**OFFICE, "name": "other", "person": "uid={},dc=example,dc=test"})
    assert await office.guess(*["cleo"] * 4, provider="other") == [401] * 3 + [429]


async def test_the_pause_counts_from_the_last_wrong_password(office):
    for _ in THREE:
        assert await office.guess("ada") == [401]
        office.wait(minutes=29)
    assert await office.guess("ada") == [429]


async def test_a_right_password_ends_the_row(office):
    for _ in range(3):
        assert await office.guess("ada", "ada@example.test") == [401, 401]
        assert (await office.log_in("ada")).status_code == 201
    assert not list(office.state.all_of(Guesses))


async def test_number_and_pause_are_settings(office):
    await office.change_settings(wrong_passwords=1, pause_minutes=60)
    assert await office.guess("ada", "ada") == [401, 429]
    office.wait(minutes=59)
    assert await office.guess("ada") == [429]
    office.wait(minutes=1)
    assert await office.guess("ada") == [401]


async def test_strangers_keep_nobody_out_at_a_known_address(office):
    for name in ("ada", "ada@elsewhere.test"):
        await office.guess(name, name, name, "ada")
        assert (await office.log_in("ada", address=ELSEWHERE)).status_code == 429
        assert (await office.log_in("ada")).status_code == 201
    # Guesses by a name that may be another person's still count, and the spare try is back.
    assert await office.guess("ada", "ada") == [401, 429]
    assert (await office.log_in("ada")).status_code == 201


async def test_a_known_address_has_one_spare_try(office):
    assert await office.guess(*THREE, *THREE, address=HOME) == [401] * 4 + [429] * 2
    assert office.provider.wrong["ada"] == 4


async def test_another_person_s_address_gives_no_spare_try(office):
    await office.log_in("bob", address=ELSEWHERE)
    assert await office.guess(*THREE, "ada") == [401] * 3 + [429]


async def test_two_providers_of_one_directory_count_together(office):
    await office.begin({**OFFICE, "name": "branch", "base": "OU=Branch,dc=example,dc=test"})
    await office.begin({**OFFICE, "name": "partner", "base": "DC=partner,DC=test"})
    await office.guess(*THREE)
    assert await office.guess("ada", provider="branch") == [429]
    assert await office.guess("ada", provider="partner") == [401]


async def test_a_password_waits_for_the_answer_to_the_one_before(office):
    login, answered = await held_login(office, password_of("ada"))
    assert "another login with this name is in progress" in refusal(await office.log_in("ada"))
    answered.set()
    assert (await login).status_code == 201


async def test_a_guess_counts_if_its_replica_dies_before_the_answer(office):
    for _ in THREE:
        login, _ = await held_login(office, "wrong")
        login.cancel()
        await asyncio.wait([login])
        office.wait(seconds=31)
    assert await office.guess("ada") == [429]
    assert office.provider.wrong["ada"] == 3


async def test_a_late_right_answer_forgets_no_later_guess(office):
    login, answered = await held_login(office, password_of("ada"))
    office.wait(seconds=31)
    await office.guess("ada", "ada")
    answered.set()
    assert (await login).status_code == 201
    assert await office.guess("ada") == [429]


@pytest.mark.parametrize("fault", ["slow", "unknown"])
async def test_no_password_is_sent_unless_it_was_just_counted(fault):
    async def commit(office, command):
        result = office.apply(command)
        if isinstance(command, CountGuess):
            if fault == "unknown":
                raise OutcomeUnknown("the leader has gone")
            office.wait(seconds=10)
        return result

    office = await office_that_commits(commit)
    assert (await office.log_in("ada")).is_server_error
    assert "bind" not in office.provider.calls


async def test_a_login_works_if_its_answer_cannot_be_recorded():
    async def commit(office, command):
        if isinstance(command, SettleGuess):
            raise OutcomeUnknown("the leader has gone")
        return office.apply(command)

    office = await office_that_commits(commit)
    assert (await office.log_in("ada")).status_code == 201


async def test_a_directory_that_is_away_costs_no_guess(office):
    office.provider.away = "it is switched off"
    assert await office.guess(*THREE, "ada") == [422] * 4
    office.provider.away = ""
    assert await office.guess(*THREE) == [401] * 3


async def test_thousands_of_guessed_names_keep_only_new_people_out_for_a_while(office):
    await office.guess("nobody")
    (first,) = office.state.all_of(Guesses)
    assert b"nobody" not in pack(first.record)
    for number in range(STRANGERS_MAX - 1):
        office.state.put(replace(first.record, id=f"guesses-{number}"), office.state.revision)
    assert "thousands of names" in refusal(await office.log_in("bob"))
    assert (await office.log_in("ada", address=ELSEWHERE)).status_code == 201
    office.wait(minutes=30)
    office.apply(ForgetLogins())
    assert (await office.log_in("bob")).status_code == 201


async def test_a_disabled_account_gets_its_own_answer(office):
    office.provider.disabled.add("ada")
    assert "sign_on_refused: the account in the directory is disabled" in refusal(
        await office.log_in("ada")
    )


async def test_a_second_factor_is_asked_for_and_costs_no_guess(office):
    _, app = await with_second_factor(office)
    for _ in range(5):
        assert refusal(await office.log_in("ada")).startswith("second_factor_needed")
    code = app.at(office.clock.at)
    assert "password is incorrect" in refusal(await office.log_in("ada", "wrong", code=code))
    assert (await office.log_in("ada", code=code)).status_code == 201
    assert (await office.log_in("ada", code=code)).status_code == 401


async def test_the_directory_s_password_ends_a_second_factor(office):
    token, app = await with_second_factor(office)

    async def end(password):
        path = "/me/actions/end-second-factor"
        return await office.ask_api("POST", path, {"password": password}, token=token)

    assert [(await end("wrong")).status_code for _ in range(5)] == [403] * 4 + [429]
    office.wait(minutes=30)
    code = app.at(office.clock.at)
    token = (await office.log_in("ada", code=code)).json()["access_token"]
    assert (await end(password_of("ada"))).json()["second_factor"] is False
    assert (await office.log_in("ada")).status_code == 201


async def test_add_login_joins_an_account_and_its_guesses_count(office):
    own = {"user": "lovelace", "password": "her password here"}
    made = await office.ask_api("POST", "/users", {"name": "lovelace", "password": own["password"]})
    order = {"role": "viewer"}
    await office.ask_api("POST", "/users/lovelace/actions/grant", order)
    token = (await office.ask_api("POST", "/sessions", own, token=None)).json()["access_token"]
    wish = {"provider": "office", "password": own["password"]}
    begun = await office.ask_api("POST", "/me/actions/add-login", wish, token=token)
    joining = {"provider": None, "sign_on": {"handle": begun.json()["handle"]}}
    assert await office.guess("ada", "ada", **joining) + await office.guess("ada") == [401] * 3
    assert await office.guess("ada", **joining) == [429]

    assert (await office.log_in("bob", **joining)).json()["user"] == made.json()["id"]
    assert (await office.log_in("bob")).json()["user_name"] == "lovelace"
    assert (await office.ask_api("POST", "/sessions", own, token=None)).status_code == 401


@pytest.mark.parametrize("name", ["ada", "bob"])
async def test_an_administrator_ends_the_pause_of_a_person(office, name):
    assert (await office.guess(*[name] * 4))[-1] == 429
    order = {"user": f"CORP\\{name.title()}"}

    assert (await office.ask_api("POST", UNLOCK, order)).status_code == 200

    assert (await office.log_in(name, address=ELSEWHERE)).status_code == 201
    assert "no failed logins" in refusal(await office.ask_api("POST", UNLOCK, order))


async def test_ending_a_pause_waits_for_the_end_of_the_upgrade(office):
    await office.guess("ada")
    cluster = replace(office.state.cluster(), schema_level=STORAGE_LEVEL)
    office.state.put(cluster, office.state.revision)
    answer = await office.ask_api("POST", UNLOCK, {"user": "ada"})
    assert refusal(answer).startswith("upgrade_unfinished")
