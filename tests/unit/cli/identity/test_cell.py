"""Tests `novacron cell`, and grants in cells."""

from __future__ import annotations

from pathlib import Path

import pytest

from controlplane.cli.core.errors import Exit
from tests.worlds.cli.fake_api import Cli, FakeApi, listing, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

AT = "2026-01-01T00:00:00Z"
ROME = {"id": "cell-1", "name": "rome", "state": "joined", "created_at": AT, "updated_at": AT}


@pytest.mark.parametrize(
    ("line", "path", "sent"),
    [
        ("user grant ada operator --cell rome", "users/ada/actions/grant", "rome"),
        ("service-account grant ci viewer --all-cells", "service-accounts/ci/actions/grant", "*"),
        (
            "identity-provider revoke co ops --cell rome",
            "identity-providers/co/actions/revoke",
            "rome",
        ),
    ],
)
def test_a_role_in_a_cell_is_granted_at_the_hub(
    cli: Cli, api: FakeApi, line: str, path: str, sent: str
) -> None:
    cli.environ["NOVACRON_CELL"] = "oslo"
    api.on("POST", path, {})

    assert cli.run(*line.split()) == 0

    (request,) = api.sent("POST")
    assert request.json()["cell"] == sent
    assert "x-novacron-cell" not in map(str.lower, request.headers)


def test_a_role_has_one_place(cli: Cli, api: FakeApi) -> None:
    assert cli.run("user", "grant", "ada", "viewer", "--cell", "rome", "--in", "web") == Exit.USAGE
    assert not api.requests


def test_join_waits_for_the_cell_and_reports_its_refusal(cli: Cli, api: FakeApi) -> None:
    joining = ROME | {"state": "joining"}
    api.on("POST", "cells", joining)
    api.on("GET", "cells/cell-1", joining, joining | {"problem": "the token is used"})

    assert cli.run("cell", "join", "rome", "nct_x") == Exit.WAIT_TIMED_OUT
    assert "the token is used" in cli.stderr


def test_rm_succeeds_only_once_the_cell_was_told(cli: Cli, api: FakeApi) -> None:
    leaving = ROME | {"state": "leaving"}
    api.on("DELETE", "cells/rome", ROME)
    api.on("GET", "cells/cell-1", leaving | {"problem": "no route"})
    assert cli.run("cell", "rm", "rome", "--yes") == Exit.WAIT_TIMED_OUT
    assert "--force" in cli.stderr

    api.on("GET", "cells/cell-1", leaving, problem(404, "not_found", "there is no cell"))
    assert cli.run("cell", "rm", "rome", "--yes") == 0


def test_set_without_a_cell_changes_the_clusters_own_labels(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "federation/labels", {"labels": {"region": "eu", "old": "a"}})
    api.on("PATCH", "federation/labels", {})

    assert cli.run("cell", "set", "--label", "old=", "--label", "new=b", "--force") == 0
    assert api.sent("PATCH")[0].json() == {"labels": {"region": "eu", "new": "b"}, "force": True}


def test_set_sends_only_the_certificates_of_a_file(cli: Cli, api: FakeApi, tmp_path: Path) -> None:
    pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    (tmp_path / "ca.crt").write_text(f"other text\n{pem}")
    api.on("PATCH", "cells/rome", ROME)

    assert cli.run("cell", "set", "rome", "--ca", str(tmp_path / "ca.crt")) == 0
    assert api.sent("PATCH")[0].json()["ca"] == pem


def test_show_names_the_cells_that_lag(cli: Cli, api: FakeApi) -> None:
    hub = ROME | {"id": "cell-0", "name": "berlin", "is_hub": True}
    api.on("GET", "cells", listing(hub, ROME | {"behind_since": AT}))
    api.on("GET", "cells/cell-0", hub)

    assert cli.run("cell", "show") == 0
    assert "rome: lacks changes since" in cli.stdout
