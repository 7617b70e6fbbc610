"""Reads the JSON documents of the OCI image format, and Docker's equivalents. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Annotated, Any, TypeVar, cast

import msgspec
from msgspec import Meta, Struct

from shared.errors import ChecksumMismatch, ImageUnfit
from shared.parts.containers import SETTINGS_BYTES_MAX, ContainerImage, encode_settings
from shared.text.units import MIB

T = TypeVar("T")

DOCUMENT_BYTES_MAX = 4 * MIB
LAYERS_MAX = 256
INDEX_DEPTH_MAX = 4
_SUMMARY_ITEMS_MAX, _SUMMARY_CHARS_MAX = 32, 256

Digest = Annotated[str, Meta(pattern=r"^sha(256:[0-9a-f]{64}|512:[0-9a-f]{128})\Z")]


class Platform(Struct):
    os: str = ""
    architecture: str = ""
    variant: str = ""

    def __str__(self) -> str:
        return f"{self.os}/{self.architecture}"[:64]


class Descriptor(Struct, rename="camel"):
    digest: Digest
    size: Annotated[int, Meta(ge=0)]
    media_type: str = ""
    platform: Platform | None = None


class Manifest(Struct):
    """An image's manifest, or with ``manifests`` an index of several."""

    manifests: tuple[Descriptor, ...] | None = None
    config: Descriptor | None = None
    layers: tuple[Descriptor, ...] = ()


class _Process(Struct, rename="pascal"):
    user: str | None = None
    env: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    working_dir: str | None = None
    stop_signal: str | None = None
    volumes: dict[str, Any] | None = None
    exposed_ports: dict[str, Any] | None = None


class _RootFs(Struct):
    diff_ids: tuple[Digest, ...] | None = None


class Config(Platform):
    config: _Process | None = None
    rootfs: _RootFs = msgspec.field(default_factory=_RootFs)


def parse(document: bytes, kind: type[T], what: str) -> T:
    """Raises ImageUnfit."""
    try:
        return msgspec.json.decode(document, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        # The decoder's message may quote what a server has sent.
        raise ImageUnfit(f"the image's {what} is not valid: is it a container image?") from None


def hasher(digest: str) -> hashlib._Hash:
    return cast("hashlib._Hash", hashlib.new(digest.partition(":")[0]))


def check_digest(digest: str, found: hashlib._Hash, what: str) -> None:
    """Raises ChecksumMismatch."""
    if digest != f"{found.name}:{found.hexdigest()}":
        raise ChecksumMismatch(
            f"the image's {what} does not match its digest {digest}: it was damaged or altered, so "
            "push or save the image again"
        )


def verified(document: bytes, digest: str, what: str) -> bytes:
    found = hasher(digest)
    found.update(document)
    check_digest(digest, found, what)
    return document


def for_amd64(index: tuple[Descriptor, ...]) -> Descriptor:
    """Return an index's entry for the oldest x86-64 CPUs. Raises ImageUnfit."""
    fitting = [one for one in index if str(one.platform or "linux/amd64") == "linux/amd64"]
    if not fitting:
        raise _no_amd64(*(str(one.platform) for one in index))
    if len({one.digest for one in fitting if one.platform is None}) > 1:
        raise ImageUnfit("it contains several images: save only one")
    return min(fitting, key=lambda one: one.platform.variant if one.platform else "")


def _no_amd64(*platforms: str) -> ImageUnfit:
    others = ", ".join(sorted(set(platforms) - {"unknown/unknown"})[:8]) or "no platform"
    return ImageUnfit(f"the image is not built for linux/amd64, only for {others}")


def config_of(manifest: Manifest) -> Descriptor:
    """Return the configuration of a manifest that is an image's. Raises ImageUnfit."""
    config = manifest.config
    if config is None or not config.media_type.endswith(("image.config.v1+json", "image.v1+json")):
        raise ImageUnfit(
            "it is no container image, but another artifact such as a Helm chart, or has Docker's "
            "obsolete schema 1"
        )
    if len(manifest.layers) > LAYERS_MAX:
        raise ImageUnfit(f"the image has more than {LAYERS_MAX} layers: squash them")
    return config


def parse_config(document: bytes, layers: int) -> Config:
    """Raises ImageUnfit."""
    config = parse(document, Config, "configuration")
    if str(config) != "linux/amd64":
        raise _no_amd64(str(config))
    if len(config.rootfs.diff_ids or ()) != layers:
        raise ImageUnfit("the image's configuration and manifest have different layers")
    return config


def settings_of(config: Config) -> bytes:
    """Return the image's defaults for the guest's init. Raises ImageUnfit."""
    items = list(_settings(config.config or _Process()))
    settings = encode_settings(items)
    if len(settings) > SETTINGS_BYTES_MAX or any("\0" in value for _, value in items):
        raise ImageUnfit("the image's command or environment is too large, or contains a NUL")
    return settings


def _settings(process: _Process) -> Iterator[tuple[str, str]]:
    yield "format", "novacron-container-1"
    yield "user", process.user or ""
    yield "workdir", "/" + (process.working_dir or "").lstrip("/")
    yield "stop_signal", (process.stop_signal or "").upper()
    # Docker writes [""] for an entrypoint that was reset.
    yield from (("entrypoint", word) for word in process.entrypoint or () if word)
    yield from (("args", word) for word in process.cmd or ())
    yield from (("env", variable) for variable in process.env or () if variable.find("=") > 0)


def summary_of(document: bytes, config: Config) -> ContainerImage:
    process = config.config or _Process()

    def few(*texts: str) -> tuple[str, ...]:
        return tuple(text[:_SUMMARY_CHARS_MAX] for text in texts[:_SUMMARY_ITEMS_MAX])

    return ContainerImage(
        id=f"sha256:{hashlib.sha256(document).hexdigest()}",
        command=few(*process.entrypoint or (), *process.cmd or ()),
        user=(process.user or "")[:_SUMMARY_CHARS_MAX],
        volumes=few(*sorted(process.volumes or ())),
        ports=few(*sorted(process.exposed_ports or ())),
    )
