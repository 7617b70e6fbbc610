"""Runs tasks of the Ansible role `etcd` for members that are processes on loopback.

Each member is a host of a play on this machine; where the role looks for a member's files and
addresses, it finds those of its process. What needs systemd is for the lab.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.contract.store.etcd_process import EtcdCluster

REPOSITORY = Path(__file__).parents[2]
ROLE = REPOSITORY / "ansible/roles/etcd"
LIMIT_S = 180.0


class EtcdRole:
    """``cluster`` has the members m0, m1 and so on; files of the plays go into ``directory``."""

    def __init__(self, cluster: EtcdCluster, directory: Path) -> None:
        self._cluster = cluster
        self._directory = directory
        (directory / "ansible.cfg").touch()

    def play(
        self, tasks: list[dict[str, Any]], *others: dict[str, Any], **variables: Any
    ) -> dict[str, str]:
        """Run tasks on all members at once, then other plays; return what who failed was told."""
        members = [f"m{index}" for index in range(len(self._cluster.endpoints))]
        variables = {
            "ansible_connection": "local",
            "ansible_python_interpreter": sys.executable,
            "etcd_members": members,
            "etcd_data_dir": "{{ own.data }}",
            "etcd_settings": "{{ own.settings }}",
            "etcd_client_url": "{{ own.client }}",
            "etcd_peer_url": "{{ own.peer }}",
            "etcd_command": [
                str(self._cluster.programs / "etcdctl"),
                "--endpoints={{ own.client }}",
                "--command-timeout=2s",
            ],
            **variables,
        }
        common = {"gather_facts": False, "vars_files": [str(ROLE / "vars/main.yml")]}
        plays = [{"hosts": "all", "tasks": tasks, **common}, *(each | common for each in others)]
        hosts = {name: {"own": self._own(index)} for index, name in enumerate(members)}
        groups = {"all": {"hosts": hosts, "children": {"novacron_etcd": {"hosts": hosts}}}}
        files = {"inventory.json": groups, "play.json": plays}
        for name, content in (files | {"variables.json": variables}).items():
            (self._directory / name).write_text(json.dumps(content))
        return self._failed()

    def _own(self, index: int) -> dict[str, str]:
        data = self._cluster.data_directory(index)
        ports = self._cluster.ports[index]
        return {
            "data": str(data),
            "settings": f"{data}.settings",
            "client": f"http://127.0.0.1:{ports.client}",
            "peer": f"http://127.0.0.1:{ports.peer}",
        }

    def _failed(self) -> dict[str, str]:
        done = subprocess.run(
            [
                str(Path(sys.executable).with_name("ansible-playbook")),
                *("-i", "inventory.json", "-e", "@variables.json", "play.json"),
            ],
            cwd=self._directory,
            env=os.environ
            | {
                "ANSIBLE_CONFIG": str(self._directory / "ansible.cfg"),
                "ANSIBLE_HOME": str(self._directory / "home"),
                "ANSIBLE_NOCOLOR": "True",
                "ANSIBLE_PIPELINING": "True",
                "LC_ALL": "C.UTF-8",
            },
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        messages = {}
        for line in done.stdout.splitlines():
            if line.startswith("fatal: ["):
                name, _, rest = line.removeprefix("fatal: [").partition("]")
                messages[name] = rest
        assert done.returncode == 0 or messages, done.stdout + done.stderr
        return messages
