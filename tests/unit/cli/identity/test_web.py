"""Tests `novacron web`: it prints a link, and opens it only in a browser with windows."""

from __future__ import annotations

import webbrowser

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

URL = "https://10.0.0.1:8443/login#link=nck_login-link-1_secret"


class Window(webbrowser.BackgroundBrowser):
    """A browser that only notes what it opens."""

    def __init__(self) -> None:
        super().__init__("window")
        self.opened: list[str] = []

    def open(self, url: str, new: int = 0, autoraise: bool = True) -> bool:
        self.opened.append(url)
        return True


@pytest.fixture(autouse=True)
def link(api: FakeApi) -> None:
    api.on("POST", "login-links", {"url": URL, "expires_at": "2026-11-20T12:05:00Z"})


def test_a_link_is_printed_alone(cli: Cli) -> None:
    assert cli.run("web") == 0
    assert cli.stdout == f"{URL}\n"
    assert "once, until 2026-11-20T12:05:00Z" in cli.stderr


def test_a_link_to_another_host_comes_with_the_one_that_has_answered(
    cli: Cli, api: FakeApi
) -> None:
    assert cli.run("web") == 0
    asked = cli.stderr.rpartition("begin the link with ")[2].strip()
    assert asked.startswith("https://127.0.0.1:")
    api.on("POST", "login-links", {"url": f"{asked}/login", "expires_at": "2026-11-20T12:05:00Z"})
    assert cli.run("web") == 0
    assert "begin the link" not in cli.stderr


def test_a_link_is_opened_where_there_is_a_browser(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    window = Window()
    monkeypatch.setattr(webbrowser, "get", lambda: window)
    assert cli.run("web", "--open") == 0
    assert (window.opened, cli.stdout) == ([URL], f"{URL}\n")


def test_a_browser_in_the_terminal_is_none(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webbrowser, "get", lambda: webbrowser.GenericBrowser("false"))
    assert cli.run("web", "--open") == 0
    assert "no graphical browser" in cli.stderr
