"""Defines limits and sources of images in a replica's configuration."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct


class ImageSettings(Struct, frozen=True, kw_only=True):
    """Images are imported from https URLs at public addresses, unless these keys allow others.

    ``size_gib_max``: maximum size of an image file; each replica keeps a copy. ``disk_gib_max``:
    maximum virtual disk size. ``keep_free_gib``: space to keep free in the file system of
    ``data_dir``, for the history. ``allow_private_sources``: every user who may create images can
    then make a replica send requests to any address that it can reach. ``sources_ca``: additional
    CA certificates for https. ``import_limit_s``: an import that takes longer fails.
    """

    size_gib_max: Annotated[float, Meta(gt=0)] = 100.0
    disk_gib_max: Annotated[float, Meta(gt=0)] = 4096.0
    keep_free_gib: Annotated[float, Meta(ge=0)] = 2.0
    allow_http: bool = False
    allow_private_sources: bool = False
    sources_ca: Path | None = None
    import_limit_s: Annotated[float, Meta(ge=1, le=86400)] = 6 * 3600.0
