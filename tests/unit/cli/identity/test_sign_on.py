"""The commands for identity providers and sign-ons, against the real API."""

from __future__ import annotations

import codecs
import io
import json
import re
import sys
import tomllib
from datetime import timedelta

import pyotp
import pytest

from controlplane.cli.core.context import config_path
from tests.sign_on.own_provider import CLIENT_ID, CLIENT_SECRET, ISSUER
from tests.worlds.api.world import CELL
from tests.worlds.cli.fake_api import Reply, problem, served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, PersonsTerminal, RealApi

__all__ = ["cell"]

COMPANY = f"identity-provider create company --issuer {ISSUER} --client-id {CLIENT_ID}"
OFFICE = "identity-provider create office --ldap ldaps://dc1.example.test --base DC=example,DC=test"
PASSWORD = "correct horse battery"
EXCHANGE = "login --service-account ci --id-token-file"


@pytest.fixture
def api(cell):
    directory, real = cell.root / "replicas" / "r1", RealApi()
    with served(real, directory / "controlplane.crt", directory / "controlplane.key"):
        yield real
    real.loop.close()


@pytest.fixture
def file(tmp_path):
    """Return what writes a file, and returns its name."""

    def write(name, content):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return str(tmp_path / name)

    return write


@pytest.fixture
def admin(api, cell, tmp_path):
    person = Person(api, cell, tmp_path / "admin")
    person.environ["NOVACRON_TOKEN"] = api.world.token
    person.does("tenant create web")
    return person


@pytest.fixture
def ada(api, cell, tmp_path):
    return Person(api, cell, tmp_path / "ada")


@pytest.fixture
def provider(api, admin, file):
    """The provider company, whose group ops are operators in web."""
    admin.does(f"{COMPANY} --client-secret-file", file("secret", f"{CLIENT_SECRET}\n"))
    admin.does("identity-provider grant company ops operator --in web --label Operations")
    return api.world.provider


def confirms(provider, person="ada"):
    return lambda code: provider.confirm(code, person)


def sign_on(ada, provider):
    return ada.does("login --provider company", steps=[confirms(provider)])


def with_password(admin, ada, role="viewer --in web"):
    admin.does("user create ada", typed=(PASSWORD, PASSWORD))
    admin.does(f"user grant ada {role}")
    ada.does("login --user ada", typed=(PASSWORD,))


def test_create_prints_the_addresses_and_warns_of_a_wrong_secret(admin, file):
    shown = admin.does(f"{COMPANY} --client-secret-file", file("secret", "outdated"))
    assert re.search(r"Redirect URI: +https://\S+/login\n", shown)
    assert "/identity-providers/company/back-channel-logout" in shown
    assert "warning: company was created, but its test failed" in admin.stderr
    assert "rejected the client ID or secret" in admin.fails(1, "identity-provider test company")

    as_notepad_saves = codecs.BOM_UTF16_LE + f"{CLIENT_SECRET}\r\n".encode("utf-16-le")
    admin.does("identity-provider set company --client-secret-file", file("new", as_notepad_saves))
    assert "warning" not in admin.stderr
    assert "responds, and has 1 key" in admin.does("identity-provider test company")
    assert ISSUER in admin.does("identity-provider ls")
    assert "cannot be changed" in admin.fails(2, "identity-provider set company --client-id x")
    move = "identity-provider set company --issuer https://sso.example.test"
    assert "confirm with --yes" in admin.fails(2, move)
    assert "correct --client-secret-file" in admin.fails(1, f"{move} --yes")
    admin.does(f"{move} --yes --client-secret-file", file("secret", CLIENT_SECRET))
    assert "https://sso.example.test" in admin.does("identity-provider ls")


def test_a_user_is_renamed_and_gets_a_login(admin):
    admin.does(OFFICE)
    admin.does("user create person --no-password")
    assert admin.does("user rename Person ivan") == "Person renamed to ivan\n"
    admin.does("user set-login ivan office:guid-ivan")
    assert "office:guid-ivan" in admin.does("user show ivan")
    assert "no failed logins" in admin.fails(3, "identity-provider unlock office ivan")


def test_a_trust_with_names_alone_is_created_with_a_warning(admin):
    admin.does(f"identity-provider create github --issuer {ISSUER}")
    admin.does("service-account create ci")
    admin.does("service-account trust ci github --claim repository=acme/infra")
    assert "warning: the trust matches a name" in admin.stderr
    assert "add the claim repository_id" in admin.does("service-account show ci")


def test_faults_of_a_provider_name_their_options_and_create_nothing(admin, file):
    refused = admin.fails(1, "identity-provider create x --issuer http://x --base DC=x")
    assert "try: correct --issuer, --base" in refused
    files = ("--client-secret-file", file("two", "s3cret\nmore\n"), "--ca", file("ca", "text"))
    refused = admin.fails(1, COMPANY, *files)
    assert re.search(
        r"--client-secret-file: .* several lines.*\n +--ca: .* no certificate", refused
    )
    assert "s3cret" not in refused
    assert "only one of" in admin.fails(2, f"{COMPANY} --client-secret-file - --ca -")
    assert "either --issuer" in admin.fails(2, "identity-provider create x")
    assert admin.does("identity-provider ls -o name") == ""


def test_only_the_certificates_of_a_ca_file_are_sent(admin, api, cell, file):
    key = (cell.root / "replicas" / "r1" / "controlplane.key").read_text()
    admin.does(f"{OFFICE} --ca", file("both.pem", key + cell.ca_file.read_text()))
    assert all(b"PRIVATE KEY" not in each.body for each in api.requests)
    assert re.search("CA: +custom", admin.does("identity-provider show office"))
    admin.does("identity-provider set office --ca", "")
    assert re.search("CA: +system CAs", admin.does("identity-provider show office"))


def test_device_grant_outlasts_an_election_and_slows_down_as_told(ada, api, provider):
    def election(_):
        # Longer than the client repeats one request.
        api.instead += [Reply(None, cut=True), *[problem(503, "no_leader", retryable=True)] * 7]
        api.instead.append(problem(409, "slow_down"))

    steps = [lambda _: None, election, *[lambda _: None] * 8, confirms(provider)]
    shown = ada.does("login --provider company", steps=steps)
    assert shown == "logged in as ada, as context 'default'\n"
    assert f"{ISSUER}/confirm" in ada.stderr
    assert (ada.terminal.sleeps[0], ada.terminal.sleeps[-1]) == (1, 6)
    assert re.search("Logged in with: +company", ada.does("whoami"))
    # Commands of 0.5 refuse a file with another field.
    saved = tomllib.loads(config_path(ada.environ).read_text())["contexts"]["default"]
    assert saved.keys() == {"endpoints", "ca", "login"}
    assert saved["login"].keys() == {"user", "access_token", "expires_at", "refresh_token"}


def test_sign_on_that_does_not_finish_saves_nothing(ada, api, provider):
    def too_late(_):
        api.world.clock.at += timedelta(minutes=11)

    def cell_is_down(_):
        api.instead += [problem(503, "no_leader")] * 100

    line, ctrl_c = "login --provider company", PersonsTerminal(api.world)
    ctrl_c.sleeps_left = 2
    ada.fails(130, line, terminal=ctrl_c)
    assert "access_denied" in ada.fails(5, line, steps=[confirms(provider, None)])
    assert "timed out" in ada.fails(5, line, steps=[too_late])
    assert "omit --user" in ada.fails(2, f"{line} --user ada", typed=("never asked",))
    assert "try: novacron login --provider company," in ada.fails(3, "login --provider compny")
    ada.fails(8, line, steps=[cell_is_down])
    assert not config_path(ada.environ).exists()


def test_person_without_a_role_gets_in_by_the_command_of_the_refusal(admin, ada, provider):
    refused = ada.fails(5, "login --provider company", steps=[confirms(provider, "bob")])
    assert "log in again" not in refused
    admin.does(re.search("novacron (user create USER [^,]+),", refused)[1].replace("USER", "rob"))
    assert "company:sub-bob, never logged in" in admin.does("user show rob")
    admin.does("user grant rob viewer --in web")
    assert "as rob," in ada.does("login --provider company", steps=[confirms(provider, "bob")])
    assert "PROVIDER:SUBJECT" in admin.fails(2, "user create eve --login company")


def test_roles_by_hand_and_by_group_are_told_apart(admin, ada, provider):
    sign_on(ada, provider)
    admin.does("user grant ada viewer --in web")
    shown = admin.does("user show ada")
    assert "viewer in web, granted directly\n" in shown
    assert "operator in web, through group ops (Operations) of company\n" in shown
    assert re.search("ada +company +viewer@web,operator@web", admin.does("user ls"))
    assert re.search("ada +user +operator +through a group", admin.does("tenant members web"))
    assert admin.does("user revoke ada --in web") == "ada has no direct role in web\n"
    assert "still operator there, through group ops" in admin.stderr
    assert admin.does("user revoke ada --cluster") == "ada has no role in the whole cluster\n"

    ada.does("vm ls")
    admin.does("identity-provider revoke company ops --in web")
    ada.fails(5, "vm ls")


def test_ended_sign_on_says_how_to_log_in_again(admin, ada, api, provider):
    sign_on(ada, provider)
    ada.does("api-key create laptop")
    assert "SUSPENDED FROM" in ada.does("api-key ls")
    assert "until ada logs in through SSO again" in ada.does("api-key show laptop")
    api.world.clock.at += timedelta(hours=11)
    ada.does("vm ls")
    api.world.clock.at += timedelta(hours=2)
    assert "try: novacron login --provider company" in ada.fails(5, "vm ls")

    sign_on(ada, provider)
    assert "all related sessions" in admin.fails(2, "identity-provider rm company")
    admin.does("identity-provider rm company --yes")
    assert "--provider NAME" in ada.fails(5, "vm ls")


@pytest.mark.parametrize(
    ("flags", "typed", "there"),
    [
        ("", ("what?", "too"), True),
        ("", ("here",), False),
        ("", (), False),
        ("--at-provider", (), True),
        ("--only-here", ("too",), False),
    ],
)
def test_logout_names_the_providers_page_if_wanted(ada, api, provider, flags, typed, there):
    sign_on(ada, provider)
    assert (f"open {ISSUER}/logout?" in ada.does(f"logout {flags}", typed=typed)) == there
    assert api.requests[-1].method == "DELETE"
    assert "not logged in" in ada.fails(5, "whoami")


def test_logout_ends_the_session_while_the_provider_is_away(ada, api, provider):
    sign_on(ada, provider)
    provider.away = "it does not answer"
    api.world.clock.at += timedelta(minutes=1)
    assert ada.does("logout --at-provider") == "ada is logged out of context 'default'\n"
    assert re.search("you are still logged in at the provider: .*it does not answer", ada.stderr)
    assert api.requests[-1].method == "DELETE"


def test_terminal_code_logs_in_once_with_the_saved_ca(ada, api, provider):
    sign_on(ada, provider)
    code = json.loads(ada.does("api POST terminal-codes {}"))["code"]
    ada.environ = {"HOME": ada.environ["HOME"]}
    line = f"login --endpoint {api.url} --terminal-code {code}"
    assert "logged in as ada" in ada.does(line)
    ada.does("vm ls")
    ada.fails(5, line)


def test_directory_login_asks_for_password_and_second_factor(admin, ada, api, file):
    admin.does(OFFICE)
    admin.does("identity-provider grant office ops operator --in web")
    line, right = "login --provider office --user ada", "ada's own"
    assert "password is incorrect" in ada.fails(5, line, typed=("another",))
    assert "pass it with --user" in ada.fails(2, "login --provider office")
    ada.does(f"{line} --password-file", file("password", f"{right}\r\n"))

    app = pyotp.TOTP(json.loads(ada.does("api POST me/actions/begin-second-factor {}"))["secret"])
    first = json.dumps({"code": app.at(api.world.clock.at)})
    ada.does("api POST me/actions/confirm-second-factor", first)
    api.world.clock.at += timedelta(minutes=1)
    ada.does(line, typed=(right, app.at(api.world.clock.at)))
    assert ada.terminal.questions == ["Password for ada at office", "One-time password"]


@pytest.mark.parametrize(
    ("flag", "said"), [("", "was removed"), ("--keep-password", "still works\n")]
)
def test_add_login_saves_its_session_and_tells_of_the_password(admin, ada, provider, flag, said):
    with_password(admin, ada)
    line = f"me add-login company {flag}"
    assert said in ada.does(line, typed=(PASSWORD,), steps=[confirms(provider)])
    assert re.search("Name: +ada\n(.*\n)*Logged in with: +company", ada.does("whoami"))
    assert ada.run("login", "--user", "ada", typed=(PASSWORD,)) == (0 if flag else 5)


def test_last_administrator_keeps_the_password_beside_a_directory(admin, ada, api):
    admin.does(OFFICE)
    assert "a token cannot add a login" in admin.fails(5, "me add-login office")
    with_password(admin, ada, "cluster-admin --cluster")
    ada.does(f"api-key rm --yes {api.world.token.split('_')[1]}")
    shown = ada.does("me add-login office", typed=(PASSWORD, "ada", "ada's own"))
    assert "you are the last cluster administrator" in shown


def test_without_the_device_grant_the_console_is_named(admin, ada, provider):
    with_password(admin, ada)
    line, declines = "me add-login company", [confirms(provider, None)]
    assert "account page" in ada.fails(5, line, typed=(PASSWORD,), steps=declines)
    provider.forbids_devices = True
    assert "paste its command" in ada.fails(5, "login --provider company")
    refused = ada.fails(5, line, typed=(PASSWORD,))
    assert "account page" in refused
    assert "paste" not in refused


@pytest.fixture
def id_token(admin, api, file):
    """A token that ci trusts, which belongs to the tenant default and works in web."""
    issuer = api.world.provider
    keys = file("keys.json", issuer.key_set())
    shown = admin.does(f"identity-provider create github --issuer {ISSUER} --keys-file", keys)
    assert f"Token audience: novacron:{CELL}\n" in shown
    admin.does("service-account create ci")
    admin.does("service-account grant ci operator --in web")
    admin.does("service-account trust ci github --claim repo=a/b --in web --scope vms:read")
    return issuer.token(aud=f"novacron:{CELL}", sub="job", repo="a/b")


def test_printed_token_of_a_program_lasts_an_hour(ada, api, id_token, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{id_token}\n".encode())))
    ada.environ["NOVACRON_TENANT"] = "web"
    ada.environ["NOVACRON_TOKEN"] = ada.does(f"{EXCHANGE} - --print-token")
    assert not config_path(ada.environ).exists()
    api.world.clock.at += timedelta(minutes=59)
    ada.does("vm ls")
    ada.fails(5, "image ls")
    api.world.clock.at += timedelta(minutes=2)
    assert "has expired" in ada.fails(5, "vm ls")


def test_saved_login_of_a_program_ends_with_the_trust(admin, ada, id_token, file):
    assert "logged in as ci until" in ada.does(EXCHANGE, file("id.jwt", id_token))
    ada.does("vm ls")
    admin.does("tenant create shop")
    ada.fails(5, f"--tenant shop {EXCHANGE}", file("id.jwt", id_token))
    assert "github with repo=a/b: in web, only vms:read" in admin.does("service-account show ci")
    assert "try: correct --claim" in admin.fails(1, "service-account trust ci github")
    admin.fails(3, "service-account untrust ci github --claim repo=other")
    admin.does("service-account untrust ci github")
    ada.fails(5, "vm ls")
    assert "no service account 'ci' trusts" in ada.fails(5, EXCHANGE, file("id.jwt", id_token))


def test_logout_ends_the_session_of_a_program(ada, id_token, file):
    ada.does(EXCHANGE, file("id.jwt", id_token))
    token = tomllib.loads(config_path(ada.environ).read_text())["contexts"]["default"]["token"]
    ada.does("logout")
    ada.environ["NOVACRON_TOKEN"] = token
    assert "the session has ended" in ada.fails(5, "vm ls")


@pytest.mark.parametrize(
    "options",
    [
        "--provider company --terminal-code x",
        "--service-account ci",
        "--user ada --print-token",
        "--terminal-code x --code 1",
    ],
)
def test_login_refuses_options_of_several_ways(ada, api, options):
    ada.fails(2, f"login {options}")
    assert api.requests == []
