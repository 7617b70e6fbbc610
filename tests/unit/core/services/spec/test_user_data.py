"""Tests that cloud-init data is read as the guest will read it, and refused if it would fail."""

from __future__ import annotations

import base64
import gzip
import json

import pytest
import yaml

from controlplane.services.schemas.requests import USER_DATA_MAX, CloudInit
from controlplane.services.spec.user_data import as_guest_reads, cloud_init_faults
from controlplane.services.spec.yaml_errors import YamlFault, check_yaml
from tests.worlds.api.world import World, new_vm

CONFIG = "#cloud-config\nusers:\n  - name: ada\n    gecos: Ada Müller\n"


def user_data_for_guest(user_data: str) -> str:
    """Return what a guest reads of user data that it does not ignore."""
    read = as_guest_reads(CloudInit(user_data=user_data))
    assert list(cloud_init_faults(read)) == []
    return read.user_data


def why_not(user_data: str = "", network_config: str = "") -> str:
    read = as_guest_reads(CloudInit(user_data=user_data, network_config=network_config))
    (fault,) = cloud_init_faults(read)
    assert fault.pointer == ("/cloud_init/user_data" if user_data else "/cloud_init/network_config")
    return fault.message


@pytest.mark.parametrize(
    "text",
    [
        f"\ufeff{CONFIG}",
        CONFIG.replace("\n", "\r\n"),
        base64.b64encode(CONFIG.encode()).decode(),
        base64.encodebytes(gzip.compress(CONFIG.encode("utf-16"))).decode(),
    ],
)
def test_a_wrapping_that_the_guest_would_not_take_off_is_taken_off(text: str) -> None:
    assert user_data_for_guest(text) == CONFIG


@pytest.mark.parametrize(
    "text",
    [
        "#!/bin/sh\necho a\n",
        "#!/usr/bin/env python3\nprint()\n",
        "#cloud-config\n",
        "#Cloud-Config\n{users: []}\n",
        "\n#cloud-config\npackages: [git]\n",
        "#include\nhttps://example.org/a\n",
        "#include-once\nhttps://example.org/a\n",
        "#cloud-boothook\n#!/bin/sh\n",
        "#alpine-config\npackages:\n  - curl\n",
        "#part-handler\ndef list_types(): ...\n",
        "#cloud-config-archive\n- type: text/cloud-config\n  content: |\n    a: 1\n",
        '#cloud-config-jsonp\n[{"op": "add"}]\n',
        "## template: jinja\n#cloud-config\nhostname: {{ v1.local_hostname }}\n{% if a %}\n",
        "Content-Type: multipart/mixed; boundary=b\nMIME-Version: 1.0\n\n--b\n",
        "#ps1_sysnative\r\nGet-Date\r\n",
        "rem cmd\r\necho a\r\n",
        "<powershell>\r\nGet-Date\r\n</powershell>\r\n",
        "version: v1alpha1\nmachine: {}\n",
        '{"ignition": {"version": "3.4.0"}}',
        "",
        "#cloud-config\na: &x [1]\nb: *x\nc: !!binary aGk=\nd: {<<: {e: 1}, f: 2}\n",
    ],
)
def test_every_kind_that_guests_read_passes_whole(text: str) -> None:
    assert user_data_for_guest(text) == text


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("# cloud-config\nusers: []", "line 1 must be #cloud-config, without spaces"),
        ("# mine\n#cloud-config\na: 1", "line 1 comes before #cloud-config in line 2"),
        ("\n\nusers: []\n", "line 3 does not declare the format: begin with #cloud-config"),
        ("## template:jinja\n#cloud-config\n", "line 1 must be ## template: jinja"),
        ("## template: jinja\nusers: []\n", "line 2 does not declare the format"),
        ("Content-Type: multipart/mixed; boundary=b\n\n--b", "without MIME-Version: 1.0"),
        ("#cloud-config\nusers:\n\t- name: ada\n", "line 3 is indented by a tab"),
        ("#cloud-config\na:\n  b: 1\n\u00a0 c: 2\n", "line 4 has the character U+00A0 in a key"),
        ("#cloud-config\nusers: [ada\nb: 1\n", "line 3 is not valid YAML"),
        ("#cloud-config\na:\u00a0b: 1\n", "line 2 has the character U+00A0"),
        (f"```yaml\n{CONFIG}```\n", "line 1 is a Markdown fence (```"),
        ("#cloud-config\n- a\n", "line 2 begins a list, but the whole text must be a mapping"),
        ("#cloud-config\nusers\n", "line 2 begins a single value"),
        (
            "#cloud-config-archive\na: 1\n",
            "line 2 begins a mapping, but the whole text must be a list",
        ),
        ("#cloud-config\nruncmd: [a]\nb: 1\nruncmd: [c]\n", "line 2: 'runcmd' is repeated in"),
        ("#cloud-config\na: {b: 1, b: 2}\n", "line 2: 'b' is repeated in line 2"),
        ("#cloud-config\na: 1\n---\nb: 1\n", "line 3 begins a second document"),
        ("#cloud-config\nhostname: {{ name }}\n", "put quotes around it"),
        ("#cloud-config\na: *b\n", "line 2 has an alias without an anchor"),
        ("#cloud-config\na: !vault b\n", "line 2 has a tag that cloud-init lacks"),
        ("#cloud-config\na: \x07\n", "line 2 has a character that YAML does not allow (U+0007)"),
    ],
)
def test_user_data_that_a_guest_would_ignore_is_refused_with_the_reason(
    text: str, reason: str
) -> None:
    assert reason in why_not(text)


def test_a_document_may_begin_with_its_mark() -> None:
    assert user_data_for_guest(f"---\n{CONFIG}") == f"\n{CONFIG}"


def test_a_network_configuration_of_netplan_loses_what_is_around_it() -> None:
    inner = {"version": 2, "ethernets": {"a": {"dhcp4": True}}}
    netplan = as_guest_reads(CloudInit(network_config=yaml.safe_dump({"network": inner})))
    assert json.loads(netplan.network_config) == inner
    assert list(cloud_init_faults(netplan)) == []
    plain = CloudInit(network_config="version: 2\nethernets: {a: {dhcp4: true}}\n")
    assert as_guest_reads(plain) == plain
    assert "has no version" in why_not(network_config="ethernets: {a: {dhcp4: true}}")
    assert "line 2 is indented by a tab" in why_not(network_config="ethernets:\n\ta: 1\n")


def test_a_text_that_repeats_itself_costs_no_more_than_its_length() -> None:
    doubled = "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 900))
    assert len(check_yaml(f"a0: &a0 [1]\n{doubled}", "mapping")) == 900
    with pytest.raises(YamlFault, match="line 1"):
        check_yaml("[" * USER_DATA_MAX, "list")


async def test_the_api_tells_it_before_a_vm_is_made_and_repeats_no_secret() -> None:
    world = World()
    world.join("n1")
    async with world.client() as client:
        secrets = {"user_data": "password: hunter2\n", "vendor_data": "#cloud-config\n- hunter2\n"}
        body = new_vm(vcpus=0) | {"cloud_init": secrets}
        refused = await client.post("/api/v1/vms", json=body)
        assert refused.status_code == 422
        body = new_vm() | {"cloud_init": secrets}
        for query in ("", "?dry_run=true"):
            refused = await client.post(f"/api/v1/vms{query}", json=body)
            assert [fault["pointer"] for fault in refused.json()["errors"]] == [
                "/cloud_init/user_data",
                "/cloud_init/vendor_data",
            ]
            assert "hunter2" not in refused.text
