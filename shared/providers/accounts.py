"""Validates what a user says about an account, and reads the providers' credentials files.

No message repeats any part of a file: a secret may be anywhere in a malformed one.
"""

from __future__ import annotations

import csv
import json
import re
import shlex
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct

from shared.errors import FieldError, ValidationFailed
from shared.parts.cloud_instance import Account, CloudNic

# Raw bytes. Nova accepts 65,535 characters of base64.
USER_DATA_MAX: dict[str, int] = {"aws": 16_384, "openstack": 49_149}
KEY_CHARACTERS_MAX = 16_384

_AWS_REGION = re.compile(r"[a-z]{2,4}(-[a-z]+)+-[0-9]{1,2}")
_HOST = r"(\[[0-9a-f:.]+\]|[a-z0-9]([a-z0-9._-]*[a-z0-9])?)(:[0-9]{1,5})?"
_URL = re.compile(rf"(openstack|https?)://{_HOST}(/[\w.~/-]*)?", re.ASCII | re.IGNORECASE)
_ASSIGNMENT = re.compile(r"^\s*(?:export\s+)?(\w+)\s*=[ \t]*(.*?)\s*$", re.MULTILINE)
_YAML_COMMENT = re.compile(r"^\s*#.*", re.MULTILINE)
_YAML_FIELD = re.compile(
    r"""(application_credential_\w+)["']?\s*:\s*(?:("(?:\\.|[^"])*")|'((?:''|[^'])*)'|([^\s,}]+))"""
)
_UUID = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}", re.IGNORECASE)


class Credentials(Struct, frozen=True):
    """An AWS access key or an OpenStack application credential, and the region of its file."""

    id: str
    secret: str
    region: str = ""

    def __repr__(self) -> str:
        return "Credentials(…)"


class UnusableKey(Exception):
    """Says what is wrong with a credentials file, and the remedy."""


def checked_account(url: str, region: str, endpoint: str, key: str) -> Account:
    """Return the normalized account; raises ValidationFailed with all errors."""
    url, region, endpoint = url.strip().rstrip("/"), region.strip(), endpoint.strip().rstrip("/")
    provider, _, place = url.partition("://")
    provider, errors = provider.lower(), dict[str, str]()
    if provider == "aws" and _AWS_REGION.fullmatch(place := place.lower()):
        if region and region.lower() != place:
            errors["/region"] = f"differs from {place} in the URL; leave it out"
        region = place
    elif provider == "openstack" and _is_url(url):
        host, slash, path = place.partition("/")
        place = f"{host.lower()}{slash}{path}".removesuffix("/v3") + "/v3"
    else:
        errors["/url"] = (
            "must be aws://REGION, such as aws://eu-central-1, or openstack://HOST[:PORT]/v3, "
            "which is the auth_url of clouds.yaml with openstack in place of https"
        )
    if endpoint and not (endpoint.startswith(("https://", "http://")) and _is_url(endpoint)):
        errors["/endpoint"] = "must be a URL without a user or a query, such as https://HOST:8443"
    if provider in USER_DATA_MAX:
        try:
            of_file = credentials_of(provider, key).region
            region = region or of_file
        except UnusableKey as error:
            errors["/key"] = str(error)
    if not re.fullmatch(r"[\w .:-]{0,255}", region):
        errors["/region"] = "must be the name of a region, such as RegionOne"
    if errors:
        raise ValidationFailed(
            tuple(FieldError(pointer, "bad_format", text) for pointer, text in errors.items())
        )
    return Account(url=f"{provider}://{place}", region=region, endpoint=endpoint, key=key)


def nic_error(provider: str, nic: CloudNic) -> str:
    """Return why a provider cannot create a NIC; empty if it can."""
    if provider == "aws":
        if not re.fullmatch(r"subnet-[0-9a-f]+", nic.network):
            return "must begin with the id of a subnet, such as subnet-0a1b2c3d"
        if not all(re.fullmatch(r"sg-[0-9a-f]+", group) for group in nic.groups):
            return "must name security groups by id, such as sg-0a1b2c3d"
    elif nic.public:
        return (
            "cannot be public at OpenStack, where NovaCron allocates no floating IPs; "
            "map the name to the provider's public network instead"
        )
    elif not _UUID.fullmatch(nic.network):
        return "must begin with the id of a network, which `openstack network list` shows"
    return ""


def credentials_of(provider: str, key: str) -> Credentials:
    """Read the text of a credentials file; raises UnusableKey."""
    if len(key) > KEY_CHARACTERS_MAX:
        raise UnusableKey("is too large for a credentials file; give the provider's own file")
    if "\0" in key:
        raise UnusableKey("is not UTF-8 text; save the file as UTF-8")
    text = "\n".join(key.lstrip("\ufeff").replace("\xa0", " ").splitlines())
    return _aws_credentials(text) if provider == "aws" else _openstack_credentials(text)


def _is_url(url: str) -> bool:
    try:
        return bool(_URL.fullmatch(url)) and urlsplit(url).port != 0
    except ValueError:
        return False


def _aws_credentials(text: str) -> Credentials:
    values: dict[str, set[str]] = {}
    for name, value in _aws_fields(text):
        if value := value.strip().strip("\"'"):
            plain_name = re.sub("[^a-z]", "", name.lower()).removeprefix("aws")
            values.setdefault(plain_name, set()).add(value)
    ids, secrets = values.get("accesskeyid", set()), values.get("secretaccesskey", set())
    if len(ids) > 1 or len(secrets) > 1:
        raise UnusableKey("has several access keys; give a file with only the one for NovaCron")
    if not ids or not secrets:
        raise UnusableKey(
            "has no access key id with its secret; give accessKeys.csv, a credentials file with "
            "one profile, or the JSON output of `aws iam create-access-key`"
        )
    found = Credentials(ids.pop(), secrets.pop())
    if "sessiontoken" in values or found.id.startswith("ASIA"):
        raise UnusableKey("has temporary credentials, which expire; create an IAM user's key")
    if not re.fullmatch(r"[A-Za-z0-9_]+ [!-~]+", f"{found.id} {found.secret}"):
        raise UnusableKey("has an access key with invalid characters; give the unchanged file")
    return found


def _aws_fields(text: str) -> list[tuple[str, str]]:
    """Return the names and values of a JSON, CSV or INI file."""
    if text.lstrip().startswith("{"):
        pairs: list[tuple[str, Any]] = []
        try:
            json.loads(text, object_pairs_hook=pairs.extend)
        except (ValueError, RecursionError):
            raise UnusableKey("is not valid JSON; give the complete, unchanged file") from None
        return [(name, value) for name, value in pairs if isinstance(value, str)]
    for delimiter in ",;\t":
        rows = list(csv.reader(text.splitlines(), delimiter=delimiter, skipinitialspace=True))
        for number, header in enumerate(rows):
            if "access key id" in (" ".join(name.lower().split()) for name in header):
                body = (row for row in rows[number + 1 :] if len(row) > 1 and row != header)
                return [pair for row in body for pair in zip(header, row, strict=False)]
    return [(name, re.split(r"\s[#;]", value)[0]) for name, value in _ASSIGNMENT.findall(text)]


def _openstack_credentials(text: str) -> Credentials:
    is_openrc = any(name.startswith("OS_") for name, _ in _ASSIGNMENT.findall(text))
    fields = _openrc_fields(text) if is_openrc else _clouds_yaml_fields(text)
    names = ("application_credential_id", "application_credential_secret", "region_name")
    key_id, secret, region = (v if isinstance(v := fields.get(name), str) else "" for name in names)
    if not key_id or not secret:
        raise UnusableKey(
            "has no application credential with id and secret; create one under Identity > "
            "Application Credentials, and give its clouds.yaml or openrc file"
        )
    return Credentials(key_id, secret, region)


def _openrc_fields(text: str) -> dict[str, Any]:
    try:
        return {
            name.removeprefix("OS_").lower(): "".join(shlex.split(value)[:1])
            for name, value in _ASSIGNMENT.findall(text)
            if name.startswith("OS_") and not value.lstrip('"').startswith("$")
        }
    except ValueError:
        raise UnusableKey("has an unclosed quote; give the unchanged openrc file") from None


def _clouds_yaml_fields(text: str) -> dict[str, Any]:
    try:
        import yaml
    except ModuleNotFoundError:
        # A vault has no YAML parser. It gets only files that a replica has accepted.
        return {
            name: json.loads(double) if double else single.replace("''", "'") or plain
            for name, double, single, plain in _YAML_FIELD.findall(_YAML_COMMENT.sub("", text))
        }
    try:
        # Every value stays text, also a secret that consists of digits.
        document = yaml.load(text, yaml.BaseLoader)
    except (yaml.YAMLError, RecursionError):
        raise UnusableKey("is not valid YAML; give the unchanged clouds.yaml") from None
    clouds = document.get("clouds") if isinstance(document, dict) else None
    if not isinstance(clouds, dict) or not clouds:
        return {}
    cloud, *others = clouds.values()
    if others:
        raise UnusableKey("has several clouds; give a file with only the one for NovaCron")
    auth = cloud.get("auth") if isinstance(cloud, dict) else None
    return cloud | auth if isinstance(auth, dict) else {}
