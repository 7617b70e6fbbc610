"""Tests what the playbooks check before they change a machine: on this one, with false programs."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from yaml import safe_load

from agent.libvirt.xml.domain import METADATA_NAMESPACE
from tests import previous_release
from tests.ansible_play import COLLECTION, ON_THIS_MACHINE, run_playbook

FLAGS = "cx16 lahf_lm popcnt sse4_1 sse4_2 ssse3"
GROUPS = ("novacron_etcd", "novacron_controlplane", "novacron_agents")


def play(
    directory: Path, tasks: list[dict[str, Any]], **settings: Any
) -> subprocess.CompletedProcess[str]:
    """Run tasks for m1, which is in all groups, and for n1, which is only a node."""
    common = {"novacron_version": previous_release.VERSION, "novacron_archive_dir": "/nowhere"}
    hosts = {
        name: {**ON_THIS_MACHINE, "novacron_address": f"192.0.2.{number}"}
        for number, name in enumerate(("m1", "n1"), 1)
    }
    children = {
        name: {"hosts": hosts if name == "novacron_agents" else {"m1": hosts["m1"]}}
        for name in GROUPS
    }
    inventory = {"all": {"children": children, "vars": common | settings}}
    book = [{"hosts": "all", "gather_facts": False, "tasks": tasks}]
    return run_playbook(directory, book, inventory)


def role(name: str, tasks_from: str, **variables: Any) -> dict[str, Any]:
    included = {"name": f"novacron.cluster.{name}", "tasks_from": tasks_from}
    return {"ansible.builtin.include_role": included, "vars": variables}


@pytest.mark.parametrize(
    ("packages", "flags", "messages"),
    [
        ("installed pve-qemu-kvm", FLAGS, {"m1": "Proxmox VE (pve-qemu-kvm)", "n1": "Proxmox VE"}),
        ("config-files proxmox-ve", FLAGS, {}),
        # A node has no part that needs it.
        ("", "fpu sse2 cx16 lahf_lm", {"m1": "no popcnt, sse4_1, sse4_2, ssse3: if it is a VM"}),
    ],
)
def test_a_machine_that_does_not_suit_is_refused_before_anything_is_installed(
    packages: str,
    flags: str,
    messages: dict[str, str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    programs = tmp_path / "bin"
    programs.mkdir()
    for name, answer in (("dpkg-query", packages), ("grep", f"flags\t\t: {flags}")):
        (programs / name).write_text(f"#!/bin/sh\necho '{answer}'\n")
        (programs / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:/usr/bin:/bin")

    done = play(tmp_path, [role("release", "machine")])

    assert (done.returncode == 0) == (not messages), done.stdout
    failed = [line for line in done.stdout.splitlines() if line.startswith("fatal: [")]
    assert len(failed) == len(messages), done.stdout
    for name, text in messages.items():
        assert f"{name}: " in done.stdout
        assert text in done.stdout


def test_the_previous_release_names_the_settings_that_it_refuses(tmp_path: Path) -> None:
    root = previous_release.unpack(tmp_path / "previous")
    variables = {}
    for part in ("controlplane", "agent"):
        program = tmp_path / f"novacron-{part}"
        program.write_text(
            f'#!/bin/sh\nPYTHONPATH={root} PYTHONSAFEPATH=1 exec {sys.executable} -m {part} "$@"\n'
        )
        program.chmod(0o755)
        variables[f"{part}_program_of_version"] = str(program)
    checks = [role(part, "accepts", **variables) for part in ("controlplane", "agent")]
    (stop,) = (
        task
        for play in safe_load((COLLECTION / "playbooks" / "rollback.yml").read_text())
        for task in play.get("tasks", ())
        if task["name"] == "Stop if any configuration is invalid"
    )

    accepted = play(tmp_path, [*checks, stop])
    assert accepted.returncode == 0, accepted.stdout

    refused = play(
        tmp_path,
        [*checks, stop],
        controlplane_settings={
            "later": {"key": ["value"]},
            "scheduler": {"cpu_overcommit": 2.0, "later": "value"},
        },
        agent_settings={"later.part": {"key": 1}},
    )

    assert refused.returncode != 0
    assert "(controlplane_settings): later, scheduler.later." in refused.stdout
    assert "(agent_settings, agent_virtualization): later." in refused.stdout
    assert "nothing has been changed" in refused.stdout


@pytest.mark.parametrize("marked", [True, False])
def test_a_machine_with_a_guest_of_novacron_keeps_its_agent(marked: bool, tmp_path: Path) -> None:
    """Its VMs may run elsewhere by now, and only the agent would end them here."""
    tasks = safe_load((COLLECTION / "roles/agent/tasks/clear.yml").read_text())[:2]
    tasks[0]["ansible.builtin.find"]["paths"] = [str(tmp_path / "qemu")]
    mark = f'<novacron:vm xmlns:novacron="{METADATA_NAMESPACE}" id="vm-1"/>'
    (tmp_path / "qemu").mkdir()
    for name, metadata in (("web", mark if marked else ""), ("own", "")):
        text = f"<domain>\n  <metadata>\n    {metadata}\n  </metadata>\n</domain>\n"
        (tmp_path / "qemu" / f"{name}.xml").write_text(text)

    done = play(tmp_path, tasks)

    assert (done.returncode != 0) == marked, done.stdout
    assert ("still has VMs (web.xml)" in done.stdout) == marked


@pytest.mark.parametrize(
    ("answers", "chosen"),
    [(("echo 9", "echo 12", "echo 12"), "m2"), (("false",), "m1")],
)
def test_a_restore_runs_on_the_machine_that_has_audited_the_most(
    answers: tuple[str, ...], chosen: str, tmp_path: Path
) -> None:
    program, restored = tmp_path / "bin" / "systemd-run", tmp_path / "restored"
    program.parent.mkdir()
    program.write_text(
        f'#!/bin/sh\ncase "$*" in *-audited) $ANSWER;; *) echo "$NAME $*" >>{restored};; esac'
    )
    program.chmod(0o755)
    (tmp_path / "backup").touch()
    text = (COLLECTION / "playbooks" / "restore.yml").read_text()
    text = text.replace("/run/", f"{tmp_path}/run-").replace(": novacron\n", ": '{{ omit }}'\n")
    _, *plays, _ = safe_load(text)
    for chosen_play in plays:
        chosen_play["environment"] = {
            "PATH": f"{program.parent}:/usr/bin:/bin",
            "NAME": "{{ inventory_hostname }}",
            "ANSWER": "{{ answer }}",
        }
    # No service of this machine is started if the restore fails.
    del plays[1]["tasks"][0]["rescue"]
    hosts = {
        f"m{number}": {**ON_THIS_MACHINE, "answer": answer}
        for number, answer in enumerate(answers, 1)
    }
    settings = {"novacron_backup": str(tmp_path / "backup"), "novacron_replace": True}

    done = run_playbook(tmp_path, plays, {"novacron_stopped": {"hosts": hosts, "vars": settings}})

    assert done.returncode == 0, done.stdout
    (command,) = restored.read_text().splitlines()
    assert command.startswith(f"{chosen} --wait ")
    assert '=$CREDENTIALS_DIRECTORY/etcd.key exec "$0" "$@" ' in command
    assert command.endswith("restore.backup --yes --replace")
    assert not list(tmp_path.glob("run-*"))
