"""Tests credentials files, account URLs, NICs and the settings of ``[clouds]``."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from controlplane.features.clouds.providers.process import ProviderProcesses
from controlplane.features.clouds.providers.wire import Call, Setup, raw
from controlplane.features.clouds.providers.worker import Worker
from shared.errors import CloudNotAsked, ConfigInvalid, ValidationFailed
from shared.parts.cloud_instance import CloudNic
from shared.providers.accounts import (
    Credentials,
    checked_account,
    credentials_of,
    nic_error,
)
from shared.providers.settings import CloudSettings
from tests.source_tree import ROOT

ID, SECRET = "AKIAIOSFODNN7EXAMPLE", "0123/secret+K7MDENG"
CSV = f"\ufeffAccess key ID,Secret access key\r\n{ID},{SECRET}\r\n"
INI = f"[default]\naws_access_key_id = {ID}\naws_secret_access_key = {SECRET}\n"
YAML = f"""\
clouds:
  openstack:
    auth:
      application_credential_id: {ID}
      application_credential_secret: "{SECRET}"
    region_name: GRA
"""
OPENRC = f"""\
#!/usr/bin/env bash
export OS_REGION_NAME="GRA"
export OS_APPLICATION_CREDENTIAL_ID={ID}
export OS_APPLICATION_CREDENTIAL_SECRET='{SECRET}' # keep it safe
"""
AWS, OPENSTACK = "aws://eu-central-1", "openstack://auth.example.net/v3"


@pytest.mark.parametrize(
    "key",
    [
        CSV,
        CSV.replace(",", ";"),
        "User name,Password,Access key ID,Secret access key,Console login link\n"
        f"novacron,,{ID},{SECRET},https://example.net/console",
        INI,
        f"# aws_access_key_id = AKIAOLD\n{INI}region = us-east-1\n",
        f'{{"AccessKey": {{"AccessKeyId": "{ID}", "SecretAccessKey": "{SECRET}"}}}}',
    ],
)
def test_aws_key_file_is_read(key: str) -> None:
    assert credentials_of("aws", key) == Credentials(ID, SECRET)


@pytest.mark.parametrize(
    "key", [YAML, "\ufeff" + YAML.replace("\n", "\r\n"), OPENRC, OPENRC.replace(" ", "\xa0")]
)
def test_openstack_key_file_is_read(key: str) -> None:
    assert credentials_of("openstack", key) == Credentials(ID, SECRET, "GRA")


@pytest.mark.parametrize(
    ("url", "key", "cause"),
    [
        (AWS, INI + "aws_session_token = x", "temporary"),
        (AWS, CSV.replace("AKIA", "ASIA"), "temporary"),
        (AWS, INI + INI.replace(ID, "AKIA2"), "several"),
        (AWS, CSV.replace(SECRET, f"{SECRET} x"), "invalid characters"),
        (AWS, f'{{"SecretAccessKey": "{SECRET}"', "not valid JSON"),
        (AWS, YAML, "no access key"),
        (AWS, "\0".join(CSV), "UTF-8"),
        (AWS, CSV * 1000, "too large"),
        (OPENSTACK, YAML + "  second: {}", "several"),
        (OPENSTACK, YAML.replace("application_credential_secret", "password"), "no application"),
        (OPENSTACK, YAML.replace(f'{SECRET}"', SECRET), "not valid YAML"),
        (OPENSTACK, OPENRC.replace(f"'{SECRET}'", '"$(cat secret)"'), "no application"),
        (OPENSTACK, "[" * 5000, "not valid YAML"),
        (OPENSTACK, CSV, "no application"),
    ],
    ids=lambda value: value[:16],
)
def test_unusable_key_file_is_refused_without_quoting_it(url: str, key: str, cause: str) -> None:
    with pytest.raises(ValidationFailed, match=f"/key: .*{cause}") as raised:
        checked_account(url, "", "", key)
    assert SECRET not in str(raised.value)


def test_account_is_normalized() -> None:
    aws = checked_account(" AWS://EU-Central-1/", "", "", CSV)
    assert (aws.url, aws.region) == (AWS, "eu-central-1")
    openstack = checked_account("openstack://Auth.Example.net/", "", "", YAML)
    assert (openstack.url, openstack.region) == (OPENSTACK, "GRA")
    assert checked_account(OPENSTACK, "SBG", "", YAML).region == "SBG"


@pytest.mark.parametrize(
    ("arguments", "pointers"),
    [
        (("aws://eu-central-1a", "", "ftp://x", ""), {"/url", "/endpoint", "/key"}),
        ((AWS, "us-east-1", "https://user:pw@host", CSV), {"/region", "/endpoint"}),
        (("openstack://host:99999/v3", "a\nb", "", YAML), {"/url", "/region"}),
        (("https://auth.example.net/v3", "", "", YAML), {"/url"}),
    ],
)
def test_all_errors_are_reported_at_once(arguments: tuple[str, ...], pointers: set[str]) -> None:
    with pytest.raises(ValidationFailed) as raised:
        checked_account(*arguments)
    assert {error.pointer for error in raised.value.errors} == pointers


def test_nic_is_checked_for_its_provider() -> None:
    network = "3cb9bc59-5699-4588-a4b1-b87f96708bc6"
    assert nic_error("aws", CloudNic(network="subnet-1", groups=("sg-2",), public=True)) == ""
    assert "subnet" in nic_error("aws", CloudNic(network="vpc-1"))
    assert "sg-" in nic_error("aws", CloudNic(network="subnet-1", groups=("default",)))
    assert nic_error("openstack", CloudNic(network=network, groups=("default",))) == ""
    assert "id of a network" in nic_error("openstack", CloudNic(network="Ext-Net"))
    assert "public network" in nic_error("openstack", CloudNic(network=network, public=True))


def test_errors_of_the_settings_are_reported_at_the_start(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match=r"/clouds/hosts/0.*/clouds/ca"):
        ProviderProcesses(CloudSettings(hosts=("host:99999",), ca=tmp_path / "missing"))


def test_unused_providers_import_no_library() -> None:
    program = (
        "import sys; from controlplane.features.clouds.providers import process;"
        "import shared.providers.accounts;"
        "process.ProviderProcesses(process.CloudSettings());"
        "print({'boto3', 'botocore', 'yaml', 'httpx', 'http.client'} & sys.modules.keys())"
    )
    assert subprocess.check_output((sys.executable, "-c", program), text=True) == "set()\n"


def test_missing_boto3_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "boto3", None)
    for name in [name for name in sys.modules if name.startswith("shared.providers.aws")]:
        monkeypatch.delitem(sys.modules, name)
    worker = Worker(Setup(checked_account(AWS, "", "", CSV), frozenset(), "", False))
    answer = worker.answer(Call("identify", raw(()), 1))
    assert answer.error == CloudNotAsked.code
    assert b"install the extra `aws`" in bytes(answer.value)


def test_iam_policies_tag_existing_resources_only_where_the_manual_warns() -> None:
    page = (ROOT / "docs" / "cloud-credentials.md").read_text()
    policies = [json.loads(text) for text in re.findall("```json(.*?)```", page, re.DOTALL)]
    retagging = {
        statement["Sid"]: (statement["Resource"], condition.get("ForAllValues:StringEquals"))
        for policy in policies
        for statement in policy["Statement"]
        if "ec2:CreateTags" in statement["Action"]
        if "ec2:CreateAction" not in (condition := statement["Condition"]).get("StringEquals", {})
    }

    assert retagging == {
        "Adopt": ("arn:aws:ec2:*:*:instance/*", {"aws:TagKeys": ["novacron"]}),
        "MarkImported": ("arn:aws:ec2:*:*:instance/*", {"aws:TagKeys": ["novacron-import"]}),
        "TagUploads": ("arn:aws:ec2:*::snapshot/*", {"aws:TagKeys": ["novacron"]}),
    }
