"""Holds the tests that every directory passes: the tests' own, slapd and Samba.

A subclass has the fixture ``office``, whose provider gives the groups ops, staff and all a role. It
knows ada, who is in ops and staff, and bob, who is not in ops. Five wrong passwords lock an
account.
"""

from __future__ import annotations

import asyncio

from tests.sign_on.office import ELSEWHERE, HOME, refusal
from tests.sign_on.slapd import password_of


class DirectoryContract:
    # The names by which the directory takes bob's password.
    spellings = ("bob", "BOB", " Bob ")

    async def test_a_login_brings_the_groups(self, office):
        assert {"ops", "staff"} <= await office.groups_of("ada")
        assert "ops" not in await office.groups_of("bob")

    async def test_all_spellings_of_a_name_are_one_account(self, office):
        answers = [await office.log_in(each, password_of("bob")) for each in self.spellings]
        assert [each.status_code for each in answers] == [201] * len(answers)
        assert len({each.json()["user"] for each in answers}) == 1

    async def test_a_wrong_password_and_an_unknown_name_get_the_same_answer(self, office):
        wrong, unknown = await office.log_in("ada", "wrong"), await office.log_in("nobody")
        assert refusal(wrong) == "wrong_password: the user name or password is incorrect"
        assert refusal(unknown) == refusal(wrong)
        assert (await office.log_in("ada")).status_code == 201

    async def test_guesses_by_every_spelling_at_once_lock_no_account(self, office):
        assert (await office.log_in("bob")).status_code == 201
        statuses = []
        for address in (ELSEWHERE, HOME):
            for _ in range(4):
                office.wait(seconds=20)
                together = (office.guess(each, address=address) for each in self.spellings)
                statuses += [status for (status,) in await asyncio.gather(*together)]
        assert (statuses.count(401), set(statuses)) == (4, {401, 429})
        # The directory, on its own clock, still remembers all four.
        office.wait(minutes=30)
        assert (await office.log_in("bob", address=ELSEWHERE)).status_code == 201

    async def test_an_account_that_was_locked_elsewhere_gets_its_own_answer(self, office):
        for _ in range(5):
            await office.guess("locked")
            office.wait(minutes=31)
        answer = refusal(await office.log_in("locked"))
        assert answer.startswith("sign_on_refused: the account in the directory is locked")
