"""Tests ``[traces]`` and the ``OTEL_*`` variables."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from controlplane.features.traces.settings import TraceSettings, read_headers, trace_export
from shared.errors import ConfigInvalid

ALL, TRACES = "OTEL_EXPORTER_OTLP_", "OTEL_EXPORTER_OTLP_TRACES_"


def errors_of(settings: TraceSettings, environ: dict[str, str]) -> dict[str, str]:
    with pytest.raises(ConfigInvalid) as raised:
        trace_export(settings, environ, "file")
    assert "secret" not in f"{raised.value} {raised.value.errors} {settings}"
    return {error.pointer: repr(error) for error in raised.value.errors}


@pytest.mark.parametrize(
    ("url", "environ", "expected"),
    [
        ("https://a:4318", {}, "a:4318/v1/traces"),
        ("https://a/otlp/", {}, "a/otlp/v1/traces"),
        ("https://a/v1/traces/", {}, "a/v1/traces"),
        ("http://[::1]:4318?key=1", {}, "[::1]:4318/v1/traces?key=1"),
        ("http://localhost", {f"{TRACES}ENDPOINT": "https://b"}, "localhost/v1/traces"),
        ("", {f"{ALL}ENDPOINT": "https://b/base/"}, "b/base/v1/traces"),
        ("", {f"{ALL}ENDPOINT": "https://b", f"{TRACES}ENDPOINT": ""}, "b/v1/traces"),
        ("", {f"{ALL}ENDPOINT": "https://b", f"{TRACES}ENDPOINT": "https://c"}, "c/"),
        ("", {f"{TRACES}ENDPOINT": "https://c/spans/"}, "c/spans/"),
    ],
)
def test_each_setting_has_its_rule_for_the_path(
    url: str, environ: dict[str, str], expected: str
) -> None:
    destination = trace_export(TraceSettings(url=url), environ, "").destination

    assert destination.url.origin + destination.url.target == expected


@pytest.mark.parametrize(
    "url",
    [
        *("http://tempo/secret", "http://192.0.2.1:4318", "http://localhost.example.net"),
        *("tempo:4318", "grpc://tempo", "https://", "https://a:99999", "https://[::1"),
        *("https://user:secret@tempo", "https://a/secret key", "https://a..b", "https://a/\nb"),
    ],
)
def test_a_bad_url_is_refused_without_being_quoted(url: str) -> None:
    assert list(errors_of(TraceSettings(url=url), {})) == ["/traces/url"]


def test_all_errors_are_reported_at_once(tmp_path: Path) -> None:
    (tmp_path / "headers").write_text("# note\nsecret\nHost: a\nKey: sécret\n")
    environ = {
        f"{ALL}ENDPOINT": "http://tempo:4317",
        f"{ALL}PROTOCOL": "grpc",
        f"{ALL}CLIENT_CERTIFICATE": "client.pem",
        f"{TRACES}CERTIFICATE": str(tmp_path / "headers"),
        f"{ALL}HEADERS": "key=secret%0D%0Aother: 1",
        f"{ALL}TIMEOUT": "10s",
        f"{ALL}COMPRESSION": "zstd",
    }

    errors = errors_of(TraceSettings(headers_file=tmp_path / "headers"), environ)

    assert set(errors) == {*environ, "/traces/headers_file"}
    assert all(f"line {number}" in errors["/traces/headers_file"] for number in (2, 3, 4))


def test_a_headers_file_that_is_missing_huge_or_a_pipe_is_refused(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "huge").write_text("Key: 1\n" * 10_000)

    for name in ("missing", "pipe", "huge"):
        settings = TraceSettings(url="https://a", headers_file=tmp_path / name)
        assert list(errors_of(settings, {})) == ["/traces/headers_file"]


def test_headers_and_the_timeout_are_read_as_the_specification_says(tmp_path: Path) -> None:
    environ = {f"{ALL}HEADERS": "Authorization=Basic%20YQ==, b = 1+2%2C3,", f"{ALL}TIMEOUT": "2500"}
    (tmp_path / "headers").write_bytes(b"\xef\xbb\xbfX-Scope-OrgID: a:b\r\n")

    destination = trace_export(TraceSettings(url="https://a"), environ, "").destination

    assert destination.headers == {"authorization": "Basic YQ==", "b": "1+2,3"}
    assert destination.timeout_s == 2.5
    assert "YQ" not in repr(destination)
    assert read_headers(tmp_path / "headers") == {"x-scope-orgid": "a:b"}


def test_traces_are_off_without_a_url_or_when_disabled() -> None:
    assert trace_export(TraceSettings(), {f"{ALL}PROTOCOL": "grpc"}, "").destination is None
    for environ in ({"OTEL_SDK_DISABLED": "TRUE"}, {"OTEL_TRACES_EXPORTER": "none"}):
        assert trace_export(TraceSettings(url="https://a"), environ, "").destination is None
    assert list(errors_of(TraceSettings(sample_reads=0.5), {})) == ["/traces/url"]
