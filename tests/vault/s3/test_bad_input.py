"""Bad input about a bucket, from a user or from a server, is refused with its cause."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.lab.radosgw import xml_of
from vault.bucket import client
from vault.bucket.place import place_of
from vault.bucket.protection import check
from vault.bucket.s3 import S3Bucket
from vault.engine.faults import Fault

URL, KEY = "s3://acme/main", ("THEKEY", "the-secret")
EMPTY = 200, "<ListBucketResult/>"


class Server(HTTPServer):
    """Gives its ``answers`` in order, and repeats the last. A ``|`` in one breaks it off there."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers: list[tuple[int, str]] = []
        self.paths: list[str] = []

    def bucket(self, *answers: tuple[int, str]) -> S3Bucket:
        self.answers, self.paths = list(answers), []
        return S3Bucket(URL, f"http://127.0.0.1:{self.server_port}", "", *KEY)


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        answers = self.server.answers
        status, text = answers.pop(0) if answers[1:] else answers[0]
        self.server.paths.append(self.path)
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        self.wfile.write(text.partition("|")[0].encode())

    def do_DELETE(self) -> None:
        self.do_GET()

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as running:
        threading.Thread(target=running.serve_forever, args=(0.01,)).start()
        yield running
        running.shutdown()


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "PAUSES_S", (0, 0))


def error(status: int, code: str, more: str = "") -> tuple[int, str]:
    return status, f"<Error><Code>{code}</Code><Message>{KEY}</Message>{more}</Error>"


def listing(**fields: Any) -> tuple[int, str]:
    return 200, xml_of("ListBucketResult", fields)


def entry(key: str, **more: Any) -> dict[str, Any]:
    return {"Key": f"main/{key}", "Size": 1, "LastModified": "2027-01-01T00:00:00.000Z", **more}


@pytest.mark.parametrize(
    ("url", "endpoint", "region", "code"),
    [
        *[
            (url, "", "", "invalid_url")
            for url in ("acme", "s3://", "s3://Acme", "s3://acme//a", "s3://acme/../a", f"{URL}\n")
        ],
        ("s3://THEKEY:the-secret@acme/main", "", "", "invalid_url"),
        *[
            (URL, endpoint, "", "invalid_endpoint")
            for endpoint in ("a.test", "https://a.test/b", "https://a.test:70000", "https://a..b")
        ],
        (URL, "https://THEKEY:the-secret@a.test", "", "invalid_endpoint"),
        (URL, "http://192.0.2.1", "", "insecure_endpoint"),
        (URL, "http://127.0.0.1.test", "", "insecure_endpoint"),
        (URL, "", "a.test/", "invalid_region"),
    ],
)
def test_a_malformed_place_is_refused(url: str, endpoint: str, region: str, code: str) -> None:
    with pytest.raises(Fault) as raised:
        place_of(url, endpoint, region)
    assert raised.value.code == code
    assert KEY[1] not in raised.value.detail


def test_all_errors_of_a_place_are_named_at_once() -> None:
    with pytest.raises(Fault, match=r"URL is malformed.*use https://.*region is malformed"):
        place_of("acme", "http://a.test", "a b")


@pytest.mark.parametrize(
    ("url", "endpoint", "expected"),
    [
        ("s3://acme/a/b/", "", ("acme.s3.eu-west-1.amazonaws.com", "/", "a/b/")),
        ("s3://ac.me", "", ("s3.eu-west-1.amazonaws.com", "/ac.me/", "")),
        (URL, "http://[::1]:9000/", ("[::1]:9000", "/acme/", "main/")),
    ],
)
def test_a_place_has_its_address(url: str, endpoint: str, expected: tuple[str, ...]) -> None:
    place = place_of(url, endpoint, "eu-west-1")
    assert (place.host, place.path, place.prefix) == expected


def test_an_empty_key_and_a_missing_rclone_are_refused(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(Fault, match="check the key file"):
        S3Bucket(URL, f"http://127.0.0.1:{server.server_port}", "", "", KEY[1])
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Fault, match="apt install rclone"):
        server.bucket()


@pytest.mark.parametrize(
    ("answer", "code", "requests"),
    [
        (error(400, "AuthorizationHeaderMalformed"), "wrong_region", 1),
        (error(301, "PermanentRedirect"), "wrong_region", 1),
        (error(403, "QuotaExceeded"), "bucket_full", 1),
        (error(403, "InvalidObjectState"), "archived", 1),
        (error(503, "SlowDown"), "unavailable", 3),
        ((307, ""), "redirected", 1),
        ((200, "<html>Welcome</html>"), "not_s3", 1),
        ((200, "Welcome"), "not_s3", 1),
        ((200, '<!DOCTYPE a [<!ENTITY b "c">]><ListBucketResult/>'), "not_s3", 1),
        (listing(Contents=entry("a", Size="big")), "not_s3", 1),
        (listing(IsTruncated=True), "not_s3", 1),
        (listing(IsTruncated=True, NextContinuationToken="same"), "not_s3", 2),
        ((200, "<ListBucketResult/>|"), "unreachable", 3),
    ],
)
def test_a_bad_answer_has_its_cause(
    server: Server, answer: tuple[int, str], code: str, requests: int
) -> None:
    with pytest.raises(Fault) as raised:
        list(server.bucket(answer).objects())
    assert (raised.value.code, len(server.paths)) == (code, requests)
    assert not any(part in raised.value.detail for part in KEY)


def test_the_right_region_is_named(server: Server) -> None:
    answer = error(400, "AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>")
    with pytest.raises(Fault, match=r"not in region us-east-1.*names eu-west-1"):
        check(server.bucket(answer), 7)


@pytest.mark.parametrize("listens", [False, True])
def test_a_silent_server_is_unreachable(monkeypatch: pytest.MonkeyPatch, listens: bool) -> None:
    monkeypatch.setattr(client, "TIMEOUT_S", 0.02)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        if listens:
            silent.listen()
        with pytest.raises(Fault, match="does not answer"):
            S3Bucket(URL, f"http://127.0.0.1:{silent.getsockname()[1]}", "", *KEY).read("a")


def test_an_object_is_whole_or_missing_only_if_the_server_says_so(server: Server) -> None:
    assert (
        server.bucket((200, "ha|lf"), error(500, "InternalError"), (200, "all")).read("a") == b"all"
    )
    assert server.bucket(error(404, "NoSuchKey")).read("a") is None
    with pytest.raises(Fault, match="404"):
        server.bucket((404, "a proxy's page")).read("a")


def test_objects_are_archived_until_they_are_restored(server: Server) -> None:
    restored = {"RestoreExpiryDate": "2027-02-01T00:00:00.000Z"}
    versions = [
        entry("a", StorageClass="GLACIER_IR"),
        entry("b", StorageClass="DEEP_ARCHIVE"),
        entry("c", StorageClass="GLACIER", RestoreStatus=restored),
    ]
    found = server.bucket(listing(Versions=versions)).versions()
    assert [it.is_archived for it in found] == [False, True, False]


def test_a_server_without_versions_lists_its_objects(server: Server) -> None:
    absent = error(501, "NotImplemented")
    assert server.bucket(absent, listing(Contents=entry("a"))).stored_bytes() == 1
    assert {it["verdict"] for it in check(server.bucket(EMPTY, absent), 7)} == {"unknown"}


def ending(days: int, **more: Any) -> dict[str, Any]:
    return {"NoncurrentVersionExpiration": {"NoncurrentDays": days}, **more}


@pytest.mark.parametrize(
    ("rules", "failure"),
    [
        ([ending(7)], ""),
        ([ending(7, Prefix="ma"), ending(1, Filter={"Prefix": "main2/"})], ""),
        ([ending(7, Transition={"Days": 1, "StorageClass": "STANDARD_IA"})], ""),
        ([ending(6)], "after 6 days"),
        ([ending(7), ending(1, Filter={"And": {"Prefix": "main/vm"}})], "after 1 days"),
        ([ending(7, Status="Disabled")], "no lifecycle rule"),
        ([ending(7, Filter={"Prefix": "main/vm"})], "no lifecycle rule"),
        ([ending(7, Filter={"Tag": {"Key": "a", "Value": "b"}})], "no lifecycle rule"),
        ([ending(7, Filter={"ObjectSizeLessThan": 9})], "no lifecycle rule"),
        ([ending(7), {"Expiration": {"Days": 365}}], "expires current"),
        ([ending(7, Transition={"Days": 90, "StorageClass": "GLACIER"})], "archives current"),
    ],
)
def test_lifecycle_rules_are_judged(
    server: Server, rules: list[dict[str, Any]], failure: str
) -> None:
    enabled = {"Rules": [{"Status": "Enabled", **rule} for rule in rules]}
    answer, denied = (200, xml_of("LifecycleConfiguration", enabled)), error(403, "AccessDenied")

    found = check(server.bucket(EMPTY, denied, denied, answer), 7)[2]

    assert found["verdict"] == ("failed" if failure else "passed")
    assert failure in found["detail"]
