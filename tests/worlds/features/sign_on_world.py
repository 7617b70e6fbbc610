"""A cell with the provider ``company``, whose group ``ops`` operates the tenant ``default``."""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.identity.logins import ForgetLogins
from shared.records.identity import User
from tests.sign_on.own_provider import COMPANY
from tests.worlds.api.logins import API, PAGE, Logins

PROVIDER = "/identity-providers/company"


class Company(Logins):
    async def begin(self):
        await self.rotate()
        await self.admin("POST", "/identity-providers", COMPANY)
        await self.give("ops", "operator")
        return self

    async def send(self, method, path, body=None, token=None, **options):
        """Return the answer to a request of the console's page; ``token`` "" is the admin's."""
        async with self.client(token=token) as client:
            return await client.request(method, API + path, json=body, headers=PAGE, **options)

    async def admin(self, method, path, body=None):
        answer = await self.send(method, path, body, token="")
        assert answer.is_success, answer.text
        return answer.json()

    async def give(self, group, role, tenant="default"):
        body = {"group": group, "role": role, "tenant": tenant}
        return await self.admin("POST", f"{PROVIDER}/actions/grant", body)

    async def begun(self, *, browser=True):
        answer = await self.send("POST", "/sign-ons", {"provider": "company", "browser": browser})
        assert answer.status_code == 200, answer.text
        return answer.json()

    async def finish(self, begun, back):
        body = {"sign_on": {"handle": begun["handle"], **back}, "browser": True}
        return await self.send("POST", "/sessions", body)

    async def try_sign_on(self, person="ada", sid=None):
        """Return the last answer of a sign-on in a browser."""
        begun = await self.begun()
        return await self.finish(begun, self.provider.sign_on(begun["url"], person, sid))

    async def sign_on(self, person="ada", sid=None):
        """Return the secret of a browser's session, which also works as a token."""
        return secret_in(await self.try_sign_on(person, sid))

    async def poll(self, begun):
        return await self.send("POST", "/sessions", {"sign_on": {"handle": begun["handle"]}})

    async def in_terminal(self, person="ada"):
        """Return the tokens of a sign-on by the device grant."""
        begun = await self.begun(browser=False)
        self.provider.confirm(begun["user_code"], person)
        return (await self.poll(begun)).raise_for_status().json()

    async def key_of(self, token):
        answer = await self.send("POST", "/api-keys", {"name": "script"}, token)
        return answer.raise_for_status().json()["token"]

    async def may(self, token, path="/vms"):
        return (await self.get(token, path)).status_code == 200

    async def log_out(self, token):
        path = f"{PROVIDER}/back-channel-logout"
        return await self.send("POST", path, data={"logout_token": token, "other": "ignored"})

    def wait(self, **time):
        self.clock.at += timedelta(**time)

    def forget(self):
        while self.apply(ForgetLogins()):
            pass

    def users(self):
        return {each.record.name: each.record for each in self.state.all_of(User)}


def secret_in(answer):
    assert answer.status_code == 201, answer.text
    return answer.headers["set-cookie"].partition(";")[0].partition("=")[2]


def refusal(answer):
    """Return the code and the text of a problem."""
    return answer.json()["code"], answer.json()["detail"]
