"""novacron login --user, and how its tokens are renewed, shared and given up."""

from __future__ import annotations

import os
import stat
import sys
import threading
from datetime import timedelta
from email.utils import format_datetime
from pathlib import Path
from typing import Any

import pytest

from controlplane.cli.core.context import ClientContext, config_path, load_config, remember
from tests.terminal_process import TerminalProcess
from tests.worlds.cli.fake_api import (
    NOW,
    Cli,
    FakeApi,
    FakeTerminal,
    Reply,
    a_vm,
    listing,
    problem,
)
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

RENEW = "sessions/actions/renew"
ME = {"id": "user-1", "name": "ada", "kind": "user", "tenant": "default", "tenants": []}


def tokens(number: int, lasts: timedelta = timedelta(minutes=10), **fields: Any) -> Reply:
    """Return a login's answer from a replica whose clock is an hour ahead."""
    there = NOW + timedelta(hours=1)
    body = {
        "id": "session-1",
        "user": "user-1",
        "user_name": "ada",
        "access_token": f"access-{number}",
        "access_expires_at": (there + lasts).isoformat(),
        "refresh_token": f"refresh-{number}",
    }
    date = format_datetime(there, usegmt=True)
    return Reply(body | fields, 201, {"Date": date})


@pytest.fixture
def fresh(cli: Cli, api: FakeApi) -> Cli:
    """A user who has not logged in, at a cell that knows them."""
    cli.environ = {"HOME": cli.environ["HOME"]}
    api.on("GET", "me", ME)
    api.on("GET", "vms", listing(a_vm()))
    return cli


def log_in(cli: Cli, *more: str, typed: tuple[str, ...] = ("secret",)) -> int:
    place = ("--endpoint", cli.api.url, "--ca", str(cli.files.ca_file))
    return cli.run("login", *place, "--user", "ada", *more, terminal=FakeTerminal(typed=typed))


def sent_token(api: FakeApi) -> str:
    return api.requests[-1].headers["authorization"].removeprefix("Bearer ")


def test_a_password_is_asked_for_and_only_tokens_are_saved(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))

    assert log_in(fresh) == 0, fresh.stderr
    assert fresh.stdout == "logged in as ada, as context 'default'\n"
    assert api.sent("POST")[0].json() == {"user": "ada", "password": "secret"}
    assert "authorization" not in api.sent("POST")[0].headers
    file = config_path(fresh.environ)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert "secret" not in file.read_text()
    assert fresh.run("vm", "ls") == 0
    assert sent_token(api) == "access-1"
    assert api.sent("POST")[1:] == []


def test_the_request_after_a_login_waits_for_it_at_any_replica(fresh: Cli, api: FakeApi) -> None:
    opened = tokens(1)
    opened.headers["X-Novacron-Revision"] = "1.42.7"
    api.on("POST", "sessions", opened)
    assert log_in(fresh) == 0, fresh.stderr
    assert api.requests[-1].headers["x-novacron-min-revision"] == "1.42.7"


def test_second_login_without_an_endpoint_uses_the_same_cell(
    fresh: Cli, api: FakeApi, tmp_path: Path
) -> None:
    (tmp_path / "pw").write_text("hunter2\n")
    arguments = ("login", "--user", "ada", "--password-file", str(tmp_path / "pw"))
    api.on("POST", "sessions", tokens(1))
    assert log_in(fresh) == 0
    assert fresh.run(*arguments, "--name", "other") == 0, fresh.stderr
    assert fresh.run("context", "ls") == 0
    assert "other" in fresh.stdout


def test_a_terminal_does_not_show_the_password(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    command = (sys.executable, "-m", "controlplane.cli.main", "login", "--user", "ada")
    place = ("--endpoint", api.url, "--ca", str(fresh.files.ca_file))
    with TerminalProcess((*command, *place), os.environ | fresh.environ) as terminal:
        terminal.shows(b"Password: ")
        terminal.type(b"secret\n")
        assert b"secret" not in terminal.shows(b"logged in as ada")
        assert terminal.ends() == 0
    assert api.sent("POST")[0].json()["password"] == "secret"


def test_a_password_can_come_from_a_file(fresh: Cli, api: FakeApi, tmp_path: Path) -> None:
    api.on("POST", "sessions", tokens(1))
    (tmp_path / "password").write_text(" two words \n")

    assert log_in(fresh, "--password-file", str(tmp_path / "password"), typed=()) == 0
    assert api.sent("POST")[0].json()["password"] == " two words "
    (tmp_path / "password").write_text("\n")
    assert log_in(fresh, "--password-file", str(tmp_path / "password"), typed=()) == 1
    assert log_in(fresh, typed=()) == 2
    assert "--password-file" in fresh.stderr


def test_a_second_factor_is_asked_for_only_if_there_is_one(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", problem(401, "second_factor_needed"), tokens(1))
    assert log_in(fresh, typed=("secret", "123456")) == 0, fresh.stderr
    assert fresh.terminal.questions == ["Password", "One-time password"]
    assert api.sent("POST")[1].json()["code"] == "123456"

    api.on("POST", "sessions", problem(401, "second_factor_needed"))
    assert log_in(fresh) == 2
    assert "--code" in fresh.stderr
    assert log_in(fresh, "--code", "1") == 5


def test_a_refused_login_changes_nothing(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", problem(401, "unauthenticated", "the password is wrong"))
    assert log_in(fresh) == 5
    api.on("POST", "sessions", problem(429, "too_many_attempts", "wait a minute"))
    assert log_in(fresh) == 1
    assert len(api.sent("POST")) == 2
    assert load_config(config_path(fresh.environ)).contexts == {}


def test_command_without_a_login_names_both_ways_to_log_in(fresh: Cli) -> None:
    assert fresh.run("vm", "ls") == 5
    assert "login --endpoint URL --ca FILE --user NAME, --provider NAME, or --token" in fresh.stderr


@pytest.mark.parametrize(
    "options",
    [
        ("--endpoint", "https://127.0.0.1:1"),
        ("--user", "ada"),
        ("--user", "ada", "--token-file", "x", "--endpoint", "https://127.0.0.1:1"),
        ("--token-file", "x", "--code", "1", "--endpoint", "https://127.0.0.1:1"),
    ],
)
def test_a_login_that_lacks_something_says_what(fresh: Cli, options: tuple[str, ...]) -> None:
    assert fresh.run("login", *options) == 2


def test_a_user_of_several_tenants_learns_how_to_name_one(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    fault = {"pointer": "/X-Novacron-Tenant", "code": "missing", "message": "name one: web, shop"}
    api.on("GET", "me", problem(422, "validation_failed", errors=[fault]), ME)

    assert log_in(fresh) == 0
    assert "web, shop" in fresh.stderr
    assert fresh.run("context", "use", "--tenant", "web") == 0
    assert fresh.run("vm", "ls") == 0
    assert api.requests[-1].headers["x-novacron-tenant"] == "web"


def test_an_access_token_is_renewed_before_it_ends(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1, timedelta(seconds=59)))
    api.on("POST", RENEW, tokens(2))
    assert log_in(fresh) == 0

    assert fresh.run("vm", "ls") == 0
    assert sent_token(api) == "access-2"
    assert api.sent("POST")[-1].json() == {"refresh_token": "refresh-1"}
    assert fresh.run("vm", "ls") == 0
    assert len(api.sent("POST")) == 2


def test_commands_at_the_same_time_renew_once(fresh: Cli, api: FakeApi) -> None:
    """A refresh token works once: the second command must not use it again."""
    api.on("POST", "sessions", tokens(1, timedelta(0)))
    api.on("POST", RENEW, tokens(2), problem(401, "unauthenticated"))
    assert log_in(fresh) == 0
    codes: list[int] = []

    def list_vms() -> None:
        own = Cli(api, fresh.files, Path(fresh.environ["HOME"]))
        own.environ = fresh.environ
        codes.append(own.run("vm", "ls"))

    threads = [threading.Thread(target=list_vms) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert codes == [0] * 6
    assert [each.path for each in api.sent("POST")][1:] == [f"/api/v1/{RENEW}"]


def test_a_lost_answer_does_not_log_out(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1, timedelta(0)))
    api.on("POST", RENEW, Reply({}, cut=True), tokens(2))
    assert log_in(fresh) == 0

    assert fresh.run("vm", "ls") == 0
    assert [each.json() for each in api.sent("POST")[1:]] == [{"refresh_token": "refresh-1"}] * 2
    assert len({each.headers["idempotency-key"] for each in api.sent("POST")[1:]}) == 1

    # Not even if no attempt of this command gets through.
    api.on("POST", "sessions", tokens(3, timedelta(0)))
    assert log_in(fresh) == 0
    api.on("POST", RENEW, Reply({}, cut=True))
    assert fresh.run("vm", "ls") == 8
    api.on("POST", RENEW, tokens(4))
    assert fresh.run("vm", "ls") == 0
    assert api.sent("POST")[-1].json() == {"refresh_token": "refresh-3"}


def test_a_login_that_has_ended_says_how_to_log_in(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1, timedelta(0)), tokens(2))
    api.on("POST", RENEW, problem(401, "unauthenticated"))
    assert log_in(fresh) == 0

    assert fresh.run("vm", "ls") == 5
    assert "novacron login --user ada" in fresh.stderr
    # The cell is known already.
    again = FakeTerminal(typed=("secret",))
    assert fresh.run("login", "--user", "ada", terminal=again) == 0
    assert fresh.run("vm", "ls") == 0


def test_logging_out_ends_the_session_and_keeps_the_cell(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    api.on("DELETE", "sessions/current", {"id": "session-1"})
    assert log_in(fresh) == 0

    assert fresh.run("logout") == 0
    assert len(api.sent("DELETE")) == 1
    saved = config_path(fresh.environ).read_text()
    assert "refresh-1" not in saved
    assert "access-1" not in saved
    assert api.url in saved
    assert fresh.run("vm", "ls") == 5
    assert (
        "try: novacron login --user NAME, --provider NAME, or --token-file FILE\n" in fresh.stderr
    )
    assert fresh.run("logout") == 5


def test_logging_out_works_without_an_answer(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    api.on("DELETE", "sessions/current", problem(500, "internal"))
    assert log_in(fresh) == 0

    assert fresh.run("logout") == 0
    assert "was not ended" in fresh.stderr
    assert "refresh-1" not in config_path(fresh.environ).read_text()


def test_logging_out_of_a_token_only_deletes_it_here(fresh: Cli, api: FakeApi) -> None:
    path = config_path(fresh.environ)
    remember(path, "east", ClientContext(endpoints=(api.url,), token="nck_a_b"))

    assert fresh.run("logout") == 0
    assert "nck_a_b" not in path.read_text()
    assert "remains valid" in fresh.stderr
    assert api.requests == []


def test_a_token_of_a_tenants_account_can_log_in(fresh: Cli, api: FakeApi) -> None:
    api.on("GET", "cluster", problem(403, "forbidden"))
    api.on("GET", "me", ME | {"name": "ci", "kind": "service-account"})
    files = ("--ca", str(fresh.files.ca_file), "--token-file", str(fresh.files.token_file))

    assert fresh.run("login", "--endpoint", api.url, *files) == 0
    assert "a token of ci" in fresh.stdout


def test_whoami_shows_roles(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    role = {"id": "tenant-1", "name": "web", "role": "operator"}
    api.on("GET", "me", ME | {"tenants": [role], "cluster_role": "viewer", "tenant_name": "web"})
    assert log_in(fresh) == 0

    assert fresh.run("whoami") == 0
    assert "viewer in the whole cluster" in fresh.stdout
    assert "operator in web" in fresh.stdout
    assert fresh.run("whoami", "-o", "name") == 0
    assert fresh.stdout == "ada\n"


def test_contexts_are_listed_chosen_and_deleted(fresh: Cli) -> None:
    path = config_path(fresh.environ)
    for name in ("east", "west"):
        remember(path, name, ClientContext(endpoints=(f"https://{name}:8443",), token="nck_a_b"))

    assert fresh.run("context", "ls") == 0
    lines = [line.split() for line in fresh.stdout.splitlines()[1:]]
    assert lines[0][:3] == ["east", "a", "token"]
    assert lines[1][:2] == ["*", "west"]
    assert fresh.run("context", "ls", "-o", "json") == 0
    assert "nck_a_b" not in fresh.stdout
    assert fresh.run("context", "use", "east") == 0
    assert load_config(path).current == "east"
    assert fresh.run("context", "use", "north") == 5
    assert fresh.run("context", "use") == 2
    assert fresh.run("context", "rm", "east", "north") == 5
    assert len(load_config(path).contexts) == 2
    assert fresh.run("context", "rm", "east") == 0
    assert load_config(path).current == "west"


def test_a_user_changes_their_password_and_second_factor(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    api.on("PUT", "me/password", {"id": "user-1", "name": "ada"})
    api.on("POST", "me/actions/begin-second-factor", {"secret": "ABC", "uri": "otpauth://x"})
    api.on("POST", "me/actions/confirm-second-factor", {"recovery_codes": ["aa-bb", "cc-dd"]})
    api.on("POST", "me/actions/end-second-factor", {"id": "user-1", "name": "ada"})
    assert log_in(fresh) == 0

    wrong = FakeTerminal(typed=("old", "new", "neu"))
    assert fresh.run("me", "set-password", terminal=wrong) == 1
    assert api.sent("PUT") == []
    typed = FakeTerminal(typed=("old", "new", "new"))
    assert fresh.run("me", "set-password", terminal=typed) == 0
    assert api.sent("PUT")[0].json() == {"current": "old", "new": "new"}
    app = FakeTerminal(typed=("123456",))
    assert fresh.run("me", "enable-second-factor", terminal=app) == 0
    assert fresh.stdout == "aa-bb\ncc-dd\n"
    assert "ABC" in fresh.stderr
    end = FakeTerminal(typed=("new",))
    assert fresh.run("me", "disable-second-factor", terminal=end) == 0
    assert api.sent("POST")[-1].json() == {"password": "new"}


def test_sessions_are_listed_and_ended(fresh: Cli, api: FakeApi) -> None:
    api.on("POST", "sessions", tokens(1))
    session = {"id": "session-1", "address": "10.0.0.9", "browser": True, "current": True}
    api.on("GET", "sessions", listing(session))
    api.on("DELETE", "sessions/session-1", session)
    assert log_in(fresh) == 0

    assert fresh.run("me", "sessions") == 0
    assert fresh.stdout.splitlines()[1].split()[:4] == ["*", "session-1", "browser", "10.0.0.9"]
    assert fresh.run("me", "end-session", "session-1") == 0
    assert fresh.run("me", "end-session", "session-2") == 3
