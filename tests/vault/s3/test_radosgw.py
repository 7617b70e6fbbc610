"""A real server's refusals are explained, and its settings are judged."""

from __future__ import annotations

import hashlib
import json
import re
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.lab.commands import run
from tests.lab.radosgw import OWNER_KEY, TLS_ENDPOINT, VAULT_KEY, Gateway, Key, documented, xml_of
from vault.bucket import client, rclone, s3
from vault.bucket.protection import check
from vault.bucket.s3 import S3Bucket
from vault.engine.faults import Fault


def verdicts(bucket: S3Bucket, min_age_days: int = 7) -> list[str]:
    """Return those of versioning, version deletion and lifecycle."""
    return [found["verdict"] for found in check(bucket, min_age_days)]


def upload(bucket: S3Bucket, directory: Path) -> None:
    (directory / "file").write_bytes(b"data")
    bucket.upload(directory, ["file"], lambda *_: None, force=False)


def test_the_manuals_bucket_passes_and_its_key_destroys_nothing(gateway: Gateway) -> None:
    url = gateway.create_bucket()
    bucket, owned = gateway.bucket(url), gateway.bucket(url, OWNER_KEY)

    assert verdicts(bucket) == ["passed"] * 3
    assert verdicts(bucket, min_age_days=31) == ["passed", "passed", "failed"]
    assert verdicts(owned) == ["passed", "failed", "passed"]
    assert b"probe" not in owned.client.send("GET", None, {"versions": ""})

    bucket.write("a", b"12")
    bucket.write("a", b"345")
    suspension = xml_of("VersioningConfiguration", {"Status": "Suspended"}).encode()
    for request in (
        ("DELETE", "a", {"versionId": next(bucket.versions()).version}, b""),
        ("DELETE", None, {"lifecycle": ""}, b""),
        ("DELETE", None, {"policy": ""}, b""),
        ("PUT", None, {"versioning": ""}, suspension),
    ):
        with pytest.raises(Fault, match="lacks a right"):
            bucket.client.send(*request)
    assert bucket.stored_bytes() == 5


def test_object_lock_does_not_hide_a_key_that_can_delete_versions(gateway: Gateway) -> None:
    url = gateway.create_bucket(locked=True)
    retention = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": retention}
    gateway.configure(url, "object-lock", xml_of("ObjectLockConfiguration", lock))
    gateway.bucket(url).write("a", b"locked")

    assert verdicts(gateway.bucket(url))[1] == "passed"
    assert verdicts(gateway.bucket(url, OWNER_KEY))[1] == "failed"


def test_a_plain_bucket_fails_and_still_holds_a_copy(gateway: Gateway, tmp_path: Path) -> None:
    bucket = gateway.bucket(gateway.create_bucket(protected=False))
    assert verdicts(bucket) == ["failed", "passed", "failed"]

    upload(bucket, tmp_path)
    [stored] = bucket.versions()
    bucket.download(tmp_path / "to", ["file"], stored.at_s + 1, lambda *_: None)

    assert (tmp_path / "to/file").read_bytes() == bucket.read("file", stored.version) == b"data"


def test_settings_that_the_key_cannot_read_are_unknown(gateway: Gateway) -> None:
    bucket, policy = gateway.bucket(gateway.create_bucket()), documented("Statement")
    policy["Statement"][0]["Action"] = ["s3:ListBucket"]
    text = json.dumps(policy).replace("acme-backups", bucket.place.bucket)
    gateway.configure(bucket.url, "policy", text)

    assert verdicts(bucket) == ["unknown", "passed", "unknown"]


@pytest.mark.parametrize(
    ("code", "url", "key"),
    [
        ("wrong_key", "{}", VAULT_KEY._replace(access_key_id="UNKNOWNKEY")),
        ("wrong_secret", "{}", VAULT_KEY._replace(secret_access_key="mistyped")),
        ("no_bucket", "s3://no-such-bucket/main", VAULT_KEY),
        ("access_denied", "{}-other", VAULT_KEY),
    ],
)
def test_a_refusal_has_its_cause(
    gateway: Gateway, tmp_path: Path, code: str, url: str, key: Key
) -> None:
    bucket = gateway.bucket(url.format(gateway.create_bucket(protected=False)), key)
    for call in (partial(bucket.write, "a", b"a"), partial(upload, bucket, tmp_path)):
        with pytest.raises(Fault) as raised:
            call()
        assert raised.value.code == code
        assert not any(part in raised.value.detail for part in key)


def test_a_wrong_clock_is_named(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = gateway.bucket(gateway.create_bucket(protected=False))
    late = SimpleNamespace(**{**vars(time), "time": lambda: time.time() - 3600})
    monkeypatch.setattr(client, "time", late)

    with pytest.raises(Fault, match="clock differs"):
        check(bucket, 7)


def test_a_certificate_must_be_trusted(
    gateway: Gateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = gateway.create_bucket(protected=False)
    with pytest.raises(Fault) as raised:
        check(S3Bucket(url, TLS_ENDPOINT, "", *VAULT_KEY), 7)
    assert raised.value.code == "untrusted_certificate"

    monkeypatch.setenv("SSL_CERT_FILE", str(gateway.certificate))
    monkeypatch.setenv("RCLONE_DRY_RUN", "true")  # It is not inherited.
    bucket = S3Bucket(url, TLS_ENDPOINT, "", *VAULT_KEY)
    upload(bucket, tmp_path)
    assert bucket.read("file") == b"data"


def test_a_planted_object_without_a_checksum_is_replaced(gateway: Gateway, tmp_path: Path) -> None:
    bucket = gateway.bucket(gateway.create_bucket())
    begun = bucket.client.send("POST", "file", {"uploads": ""}).decode()
    query = {"uploadId": re.findall("<UploadId>(.*)</UploadId>", begun)[0]}
    bucket.client.send("PUT", "file", {"partNumber": "1", **query}, b"evil")
    part = {"PartNumber": 1, "ETag": hashlib.md5(b"evil", usedforsecurity=False).hexdigest()}
    bucket.client.send(
        "POST", "file", query, xml_of("CompleteMultipartUpload", {"Part": part}).encode()
    )
    assert bucket.read("file") == b"evil"

    upload(bucket, tmp_path)

    assert bucket.read("file") == b"data"


def test_a_large_object_is_skipped_only_for_its_content(gateway: Gateway, tmp_path: Path) -> None:
    bucket = gateway.bucket(gateway.create_bucket())
    for last, versions in ((b"a", 1), (b"a", 1), (b"b", 2)):
        (tmp_path / "file").write_bytes(bytes(rclone.MULTIPART_BYTES) + last)
        bucket.upload(tmp_path, ["file"], lambda *_: None, force=False)
        assert len(list(bucket.versions("file"))) == versions


def test_planted_names_stop_no_listing_and_no_transfer(
    gateway: Gateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket = gateway.bucket(gateway.create_bucket())
    for key in ("a\x01b", "a\nb", "a\x02", "a\uffff", "file/below"):
        bucket.write(key, b"1")
    monkeypatch.setattr(s3, "PAGE", 1)
    monkeypatch.setitem(rclone._SETTINGS, "S3_LIST_CHUNK", "1")

    upload(bucket, tmp_path)
    bucket.download(tmp_path / "to", ["file"], time.time() + 1, lambda *_: None)
    bucket.save(next(bucket.versions("file")), tmp_path / "saved")

    assert (len(list(bucket.objects())), bucket.stored_bytes()) == (6, 9)
    assert (tmp_path / "saved").read_bytes() == b"data"


def test_a_download_names_a_full_disk(gateway: Gateway, tmp_path: Path) -> None:
    bucket = gateway.bucket(gateway.create_bucket())
    bucket.write("file", bytes(2 << 20))
    run("mount", "-t", "tmpfs", "-o", "size=1M", "tmpfs", str(tmp_path))
    try:
        with pytest.raises(Fault, match="is full"):
            bucket.download(tmp_path, ["file"], time.time() + 1, lambda *_: None)
    finally:
        run("umount", str(tmp_path))
