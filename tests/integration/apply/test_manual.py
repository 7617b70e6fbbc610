"""The four examples of docs/infrastructure-as-code.md create the same objects."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.source_tree import ROOT
from tests.worlds.integration.declared import Team
from tests.worlds.integration.terraform import Terraform

PAGE = (ROOT / "docs" / "infrastructure-as-code.md").read_text()
_, HCL, FILES, PLAYBOOK, SCRIPT, KEYS, PIPELINE = re.findall(r"```\w+\n(.*?)```", PAGE, re.DOTALL)
PROGRAMS = Path(sys.executable).parent


@pytest.fixture(scope="module", autouse=True)
def image(login, tmp_path_factory):
    admin = Team(login, tmp_path_factory.mktemp("admin"))
    admin.write("{kind: image, name: debian-13, catalog: debian-13}")
    admin.apply()


def run(team, *command, status=0, **variables):
    """Run a program in the team's home, where the SDK and the collection are installed."""
    home = team.directory.parent
    collection = home / "ansible_collections" / "novacron" / "cluster"
    if not collection.exists():
        collection.parent.mkdir(parents=True)
        collection.symlink_to(ROOT / "ansible")
        (home / "novacron_client").symlink_to(ROOT / "sdk")
    places = {"PYTHONPATH": str(home), "ANSIBLE_COLLECTIONS_PATH": str(home)}
    environ = team.environ | places | {"PATH": f"{PROGRAMS}:/usr/bin:/bin", "LC_ALL": "C.UTF-8"}
    done = subprocess.run(
        command,
        cwd=home,
        env=environ | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == status, done.stdout + done.stderr


def with_python(team):
    run(team, "python", "-c", SCRIPT)


def with_ansible(team):
    (team.directory.parent / "play.yml").write_text(PLAYBOOK)
    run(team, "ansible-playbook", "play.yml", "-e", f"ansible_python_interpreter={sys.executable}")


def with_terraform(team):
    login = {name: value for name, value in team.environ.items() if name != "HOME"}
    terraform = Terraform("terraform", team.directory.parent, login)
    terraform.write(HCL)
    terraform.apply()


@pytest.mark.parametrize(
    "create", [with_python, with_ansible, pytest.param(with_terraform, marks=pytest.mark.long)]
)
def test_example_creates_what_the_files_declare(team, create):
    team.write(FILES)

    create(team)

    assert "No changes: 4 objects" in team.plan(status=0)


def test_pipeline_plans_with_one_key_and_applies_with_the_other(login, tmp_path):
    team, jobs = Team(login, tmp_path), yaml.safe_load(PIPELINE)
    team.write(FILES)
    run(team, "sh", "-ec", KEYS)
    plan, apply = ((tmp_path / f"{name}.token").read_text().strip() for name in ("plan", "apply"))

    drift = jobs["plan"]["allow_failure"]["exit_codes"]
    run(team, "sh", "-c", jobs["plan"]["script"], status=drift, PLAN_TOKEN=plan)
    run(team, "sh", "-c", jobs["apply"]["script"], status=9, APPLY_TOKEN=plan)
    run(team, "sh", "-c", jobs["apply"]["script"], APPLY_TOKEN=apply)
    run(team, "sh", "-c", jobs["plan"]["script"], PLAN_TOKEN=plan)
