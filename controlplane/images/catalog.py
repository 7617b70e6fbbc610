"""Lists the image catalog: the distributions' cloud images, and the cluster's own entries. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from shared.parts.cluster.image_catalog import CatalogEntry, CatalogMirror, CatalogSettings


def _debian(release: str, codename: str) -> CatalogEntry:
    # The kernel of the smaller "genericcloud" lacks drivers for some devices that a VM can have.
    folder = f"https://cloud.debian.org/images/cloud/{codename}/latest"
    return CatalogEntry(
        name=f"debian-{release}",
        description=f"Debian {release}",
        url=f"{folder}/debian-{release}-generic-amd64.qcow2",
        checksum_url=f"{folder}/SHA512SUMS",
        login="debian",
    )


def _ubuntu(release: str, codename: str) -> CatalogEntry:
    folder = f"https://cloud-images.ubuntu.com/releases/{codename}/release"
    return CatalogEntry(
        name=f"ubuntu-{release}",
        description=f"Ubuntu {release} LTS",
        url=f"{folder}/ubuntu-{release}-server-cloudimg-amd64.img",
        checksum_url=f"{folder}/SHA256SUMS",
        login="ubuntu",
    )


def _rocky(release: str, cpu_level: str) -> CatalogEntry:
    folder = f"https://dl.rockylinux.org/pub/rocky/{release}/images/x86_64"
    url = f"{folder}/Rocky-{release}-GenericCloud-Base.latest.x86_64.qcow2"
    return CatalogEntry(
        name=f"rocky-{release}",
        description=f"Rocky Linux {release}",
        url=url,
        checksum_url=f"{url}.CHECKSUM",
        login="rocky",
        cpu_level=cpu_level,
    )


def _almalinux(release: str, cpu_level: str) -> CatalogEntry:
    folder = f"https://repo.almalinux.org/almalinux/{release}/cloud/x86_64/images"
    return CatalogEntry(
        name=f"almalinux-{release}",
        description=f"AlmaLinux {release}",
        url=f"{folder}/AlmaLinux-{release}-GenericCloud-latest.x86_64.qcow2",
        checksum_url=f"{folder}/CHECKSUM",
        login="almalinux",
        cpu_level=cpu_level,
    )


BUILT_IN = (
    _debian("13", "trixie"),
    _debian("12", "bookworm"),
    _ubuntu("26.04", "resolute"),
    _ubuntu("24.04", "noble"),
    _ubuntu("22.04", "jammy"),
    _rocky("10", "x86-64-v3"),
    _rocky("9", "x86-64-v2"),
    _almalinux("10", "x86-64-v3"),
    _almalinux("9", "x86-64-v2"),
)


def catalog_entries(settings: CatalogSettings) -> dict[str, CatalogEntry]:
    """Return all entries by name, with the URLs that an import would use."""
    built_in = (_mirrored(entry, settings.mirror) for entry in BUILT_IN)
    return {entry.name: entry for entry in (*built_in, *settings.entries)}


def _mirrored(entry: CatalogEntry, mirror: CatalogMirror) -> CatalogEntry:
    if mirror.url is None:
        return entry
    base = f"{mirror.url.rstrip('/')}/"
    return replace(
        entry,
        url=entry.url.replace("https://", base, 1),
        checksum_url=entry.checksum_url.replace("https://", base, 1),
        internal=mirror.internal,
    )
