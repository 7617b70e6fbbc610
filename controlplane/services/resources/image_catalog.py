"""Serves the image catalog: lists it, finds an entry, and lets administrators extend it."""

from __future__ import annotations

from difflib import get_close_matches

from msgspec import Struct
from msgspec.structs import asdict

from controlplane.commands.resources.image_catalog import ChangeCatalog
from controlplane.images.catalog import catalog_entries
from controlplane.services.context import Context, Permission, Principal, read_permission
from controlplane.services.scope import needs
from controlplane.services.spec.validation import name_faults
from shared.errors import FieldError, SourceRefused, ValidationFailed
from shared.parts.cluster.image_catalog import CatalogEntry, CatalogMirror, CatalogSettings
from shared.records.images import Image


class CatalogEntryView(CatalogEntry, frozen=True, kw_only=True):
    """An entry with the URLs that an import would use. ``custom``: an administrator added it."""

    custom: bool


class ImageCatalogView(Struct, frozen=True, kw_only=True):
    """The images that can be imported by name."""

    entries: tuple[CatalogEntryView, ...]
    mirror: CatalogMirror


@needs(read_permission(Image))
async def get_catalog(context: Context, principal: Principal) -> ImageCatalogView:
    """Return the catalog; no publisher is contacted. Raises Forbidden."""
    return catalog_view(context)


@needs(Permission.CLUSTER_WRITE)
async def add_entry(
    context: Context, principal: Principal, entry: CatalogEntry
) -> ImageCatalogView:
    """Add an entry, or replace the one of its name. Raises Forbidden, ValidationFailed."""
    if faults := (
        *name_faults(entry.name),
        *_url_faults(context, "/url", entry.url, entry.internal),
        *_url_faults(context, "/checksum_url", entry.checksum_url, entry.internal),
    ):
        raise ValidationFailed(faults)
    await context.execute(ChangeCatalog(add=entry, by=principal.author))
    return catalog_view(context)


@needs(Permission.CLUSTER_WRITE)
async def remove_entry(context: Context, principal: Principal, name: str) -> ImageCatalogView:
    """Remove a custom entry. Raises Forbidden, NotFound."""
    await context.execute(ChangeCatalog(remove=name, by=principal.author))
    return catalog_view(context)


@needs(Permission.CLUSTER_WRITE)
async def set_mirror(
    context: Context, principal: Principal, mirror: CatalogMirror
) -> ImageCatalogView:
    """Set or remove the mirror. Raises Forbidden, ValidationFailed."""
    if mirror.url and (faults := _url_faults(context, "/url", mirror.url, mirror.internal)):
        raise ValidationFailed(faults)
    await context.execute(ChangeCatalog(mirror=mirror, by=principal.author))
    return catalog_view(context)


def catalog_view(context: Context) -> ImageCatalogView:
    settings = _settings(context)
    entries = (
        CatalogEntryView(**asdict(entry), custom=entry in settings.entries)
        for entry in catalog_entries(settings).values()
    )
    return ImageCatalogView(entries=tuple(entries), mirror=settings.mirror)


def find_entry(context: Context, name: str) -> CatalogEntry:
    """Return an entry. Raises ValidationFailed with the nearest names."""
    entries = catalog_entries(_settings(context))
    if name in entries:
        return entries[name]
    nearest = [known for known in entries if name in known] or get_close_matches(name, entries)
    nearest = nearest or [known for known in entries if get_close_matches(name, known.split("-"))]
    advice = f"did you mean {' or '.join(nearest)}?" if nearest else "see novacron image catalog"
    message = f"the catalog has no entry {name!r}: {advice}"
    raise ValidationFailed((FieldError("/catalog", "not_found", message),))


def _settings(context: Context) -> CatalogSettings:
    cluster = context.state.cluster()
    return CatalogSettings() if cluster is None else cluster.image_catalog


def _url_faults(context: Context, pointer: str, url: str, internal: bool) -> tuple[FieldError, ...]:
    try:
        context.sources.parse(url, internal)
    except SourceRefused as refused:
        is_http = url.startswith("http:") and not internal
        advice = ", or mark a server in your own network as internal (--internal)"
        return (FieldError(pointer, "not_allowed", f"{refused}{advice if is_http else ''}"),)
    return ()
