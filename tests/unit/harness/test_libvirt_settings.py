"""Lists how the libvirt of tests differs from the one that users get, and why.

Users get Debian's defaults from `novacron up`, and the role `agent` adds its settings to those. A
setting that differs can hide a fault, so each needs a reason here.
"""

from __future__ import annotations

import json
import tomllib
from typing import Any

import jinja2
import pytest
import yaml

from tests.contract import libvirt_process as contract
from tests.lab import nodes
from tests.lab.cluster import LabPlan
from tests.lab.containers import site
from tests.lab.layout import NODE_QEMU_PKI_DIR
from tests.source_tree import files, text

Settings = dict[str, Any]

# All libvirtds of tests share one kernel.
ONE_KERNEL = {
    "cgroup_controllers": "the cgroups are the test machine's, and read-only in a container",
    "namespaces": "QEMU's own /dev needs device nodes, which a container may not create",
    "security_driver": "AppArmor's profiles would be the test machine's, if its kernel has any",
    "stdio_handler": "virtlogd would be one more process for each node",
}
NO_SYSTEMD = {
    "host_uuid": "all nodes have the test machine's machine-id",
    "host_uuid_source": "the same",
    "unix_sock_rw_perms": "libvirtd creates the socket; for users, libvirtd.socket sets its mode",
}
LAB = {
    **ONE_KERNEL,
    **NO_SYSTEMD,
    "unix_sock_group": "libvirtd creates the socket; for users, libvirtd.socket sets its group",
    "unix_sock_ro_perms": "no other user of the test machine is to read a node's domains",
    "default_tls_x509_cert_dir": "of /etc, a node has only /etc/libvirt and a few files to itself",
    "migrate_tls_x509_cert_dir": "the same",
}
CONTRACT = {
    **ONE_KERNEL,
    **NO_SYSTEMD,
    "log_filters": "a test that fails shows libvirtd's log",
    "log_outputs": "the same",
    "default_tls_x509_cert_dir": "there is no cell to issue certificates; the lab migrates by TLS",
    "default_tls_x509_verify": "the same",
    "migrate_tls_x509_cert_dir": "the same",
    "migrate_tls_x509_verify": "the same",
}
# The tests of `novacron up` use the contract tests' libvirtd without leases.
UP = {
    **ONE_KERNEL,
    "host_uuid": NO_SYSTEMD["host_uuid"],
    "unix_sock_rw_perms": NO_SYSTEMD["unix_sock_rw_perms"],
    "log_filters": CONTRACT["log_filters"],
    "log_outputs": CONTRACT["log_outputs"],
    "auth_unix_ro": "without systemd there is no polkit, which admits the group libvirt for users",
    "auth_unix_rw": "the same",
}


def role_settings(**variables: object) -> Settings:
    """Return what the role writes into libvirtd.conf and qemu.conf of a node without guests."""
    jinja = jinja2.Environment(undefined=jinja2.StrictUndefined)
    jinja.filters["to_json"] = json.dumps
    defaults = yaml.safe_load(text("ansible/roles/agent/defaults/main.yml"))
    values = defaults | {"agent_leases": {"matched": 0}, "agent_guests": {"matched": 0}} | variables
    values["agent_disk_leases"] = jinja.from_string(values["agent_disk_leases"]).render(values)
    values["agent_disk_leases"] = values["agent_disk_leases"] == "True"
    lines = []
    for task in yaml.safe_load(text("ansible/roles/agent/tasks/libvirt.yml")):
        for arguments in (value for value in task.values() if isinstance(value, dict)):
            if arguments.get("path", arguments.get("dest", "")).startswith("/etc/libvirt/"):
                template = jinja.from_string(arguments.get("line") or arguments["block"])
                lines += [template.render(values, item=item) for item in task.get("loop", [None])]
    return tomllib.loads("\n".join(lines))


def differences(ours: Settings, users: Settings) -> set[str]:
    return {key for key in ours.keys() | users.keys() if ours.get(key) != users.get(key)}


@pytest.fixture(scope="module")
def role() -> Settings:
    """Return the settings of a node with a shared pool, which every node of a test has."""
    return role_settings(agent_shared_pools=["shared"])


def test_the_role_turns_leases_on_only_with_a_shared_pool(role: Settings) -> None:
    assert differences(role, role_settings()) == {"lock_manager"}


def test_each_difference_of_the_lab_has_a_reason(role: Settings) -> None:
    written = nodes.LIBVIRTD_CONF + nodes.QEMU_CONF.format(pki=NODE_QEMU_PKI_DIR)
    written += nodes.LEASES_CONF * LabPlan().disk_leases

    assert differences(tomllib.loads(written), role) == set(LAB)


def test_each_difference_of_the_contract_tests_has_a_reason(role: Settings) -> None:
    written = contract.LIBVIRTD_CONF + contract.QEMU_CONF + contract.LEASES_CONF

    assert differences(tomllib.loads(written), role) == set(CONTRACT)


def test_each_difference_of_the_playbooks_tests_has_a_reason(role: Settings) -> None:
    assert differences(role_settings(**site.SETTINGS), role) == set(ONE_KERNEL)


def test_each_difference_of_the_tests_of_up_has_a_reason() -> None:
    assert [file for file in files("standalone") if "qemu.conf" in text(file)] == []
    assert set(tomllib.loads(contract.LIBVIRTD_CONF + contract.QEMU_CONF)) == set(UP)
