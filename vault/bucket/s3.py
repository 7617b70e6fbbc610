"""Implements ``Bucket`` for S3: rclone moves the files, and requests of our own do the rest."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import unquote_plus
from xml.etree import ElementTree as ET

from vault.bucket import rclone
from vault.bucket.client import REFUSALS, Client, Refused
from vault.bucket.fault import Fault
from vault.bucket.place import place_of
from vault.bucket.port import Progress, Stored

PAGE = 1000
# A larger object is cut, and so is no manifest.
READ_BYTES_MAX = 256 * 1024**2
# Objects in these storage classes must be restored before they can be read.
ARCHIVES = ("GLACIER", "DEEP_ARCHIVE", "ARCHIVE")


class S3Bucket:
    """Without an ``endpoint``, the bucket is at AWS. Raises Fault, and sends nothing yet."""

    def __init__(
        self,
        url: str,
        endpoint: str,
        region: str,
        access_key_id: str,
        secret_access_key: str,
        mib_per_s: int = 0,
    ) -> None:
        self.place = place_of(url, endpoint, region)
        self._key = access_key_id, secret_access_key
        if not all(re.fullmatch(r"[!-~]+", part) for part in self._key):
            detail = "the access key or its secret is empty, or has spaces or other than ASCII"
            raise Fault("invalid_key", f"{detail}: check the key file")
        rclone.program()
        self.client = Client(self.place, *self._key)
        self._root = f":s3:{self.place.bucket}/{self.place.prefix}"
        self._settings = {
            "S3_PROVIDER": "Other" if endpoint else "AWS",
            "S3_ENDPOINT": endpoint.lower().rstrip("/"),
            "S3_REGION": self.place.region,
            "S3_ACCESS_KEY_ID": access_key_id,
            "S3_SECRET_ACCESS_KEY": secret_access_key,
            "BWLIMIT": f"{mib_per_s}M" if mib_per_s else "off",
        }

    @property
    def url(self) -> str:
        return self.place.url

    @property
    def address(self) -> str:
        return self.place.address

    def objects(self, prefix: str = "") -> Iterator[Stored]:
        markers = {"continuation-token": "NextContinuationToken"}
        return self._list(prefix, {"list-type": "2"}, "Contents", markers)

    def versions(self, prefix: str = "") -> Iterator[Stored]:
        markers = {"key-marker": "NextKeyMarker", "version-id-marker": "NextVersionIdMarker"}
        try:
            yield from self._list(prefix, {"versions": ""}, "Version", markers)
        except Refused as refused:
            if refused.status != 501:
                raise
            yield from self.objects(prefix)

    def stored_bytes(self) -> int:
        """Return the size of all objects with their old versions."""
        return sum(stored.size for stored in self.versions())

    def read(self, key: str, version: str = "", limit: int | None = None) -> bytes | None:
        limit = READ_BYTES_MAX if limit is None else limit
        try:
            return self.client.send("GET", key, _of_version(version), limit=limit)
        except Refused as refused:
            if refused.reason not in ("NoSuchKey", "NoSuchVersion"):
                raise
            return None

    def save(self, stored: Stored, path: Path) -> None:
        with path.open("wb") as file:
            query = _of_version(stored.version)
            self.client.send("GET", stored.key, query, limit=stored.size, into=file)

    def write(self, key: str, data: bytes) -> None:
        self.client.send("PUT", key, {}, data)

    def delete(self, keys: Collection[str]) -> None:
        for key in keys:
            try:
                self.client.send("DELETE", key, {})
            except Refused as refused:
                if refused.reason != "NoSuchKey":
                    raise

    def upload(self, root: Path, keys: Sequence[str], progress: Progress, *, force: bool) -> None:
        total = sum((root / key).stat().st_size for key in keys)
        due = sorted(set(keys) - (set() if force else self._arrived(root, keys)))
        # rclone cannot list a folder in which a stolen key has left names that XML cannot hold.
        more = {"IGNORE_TIMES": "true", "NO_TRAVERSE": "true"}
        ends = str(root.absolute()), self._root
        self._copy(ends, due, more, lambda done, _: progress(min(done, total), total))
        progress(total, total)

    def download(self, root: Path, keys: Sequence[str], at_s: float, progress: Progress) -> None:
        settings = {"IGNORE_TIMES": "true"}
        first = next(self.versions(), None)
        if first is not None and first.version:
            settings["S3_VERSION_AT"] = f"{datetime.fromtimestamp(at_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
        try:
            self._copy((self._root, str(root.absolute())), keys, settings, progress)
        except Fault as fault:
            # It must list to find versions. A recovery saves one by one what is left out.
            if "XML syntax error" not in fault.detail:
                raise

    def _arrived(self, root: Path, keys: Sequence[str]) -> set[str]:
        """Return the keys whose objects have the files' content, by the server's own checksum.

        rclone would trust an object's size or metadata, which a stolen key can choose.
        """
        wanted, folders = set(keys), {"".join(key.partition("/")[:2]) for key in keys}
        found = (it for folder in folders for it in self.objects(folder) if it.key in wanted)
        return {it.key for it in found if it.etag.strip('"') == rclone.etag_of(root / it.key)}

    def _copy(
        self, ends: tuple[str, str], keys: Sequence[str], more: dict[str, str], progress: Progress
    ) -> None:
        if not keys or (error := rclone.copy(*ends, keys, self._settings | more, progress)) is None:
            return
        if re.search("no space left|disk quota exceeded|remaining disk space", error):
            raise Fault("disk_full", f"{ends[1]} is full: free or add space")
        if reason := next((reason for reason in REFUSALS if reason in error), None):
            raise Refused(self.place, reason)
        next(self.objects(), None)  # Raises the cause, if any request meets it.
        for part in self._key:
            error = error.replace(part, "…")
        raise Fault("unavailable", f"rclone has failed: {' '.join(error.split())[:400]}")

    def _list(
        self, prefix: str, query: dict[str, str], tag: str, markers: dict[str, str]
    ) -> Iterator[Stored]:
        query |= {"prefix": self.place.prefix + prefix, "encoding-type": "url"}
        query["max-keys"], seen = str(PAGE), set[tuple[str, ...]]()
        while True:
            page = self.client.document("List", query)
            decode = unquote_plus if page.findtext("EncodingType") == "url" else str
            names = [decode(key.text or "") for key in page.iterfind("*/Key")]
            for entry in page.iterfind(tag):
                key = decode(entry.findtext("Key", "")).removeprefix(self.place.prefix)
                if key:  # A provider's console makes a folder as an object of that name.
                    yield self._stored(key, entry)
            if page.findtext("IsTruncated") != "true":
                return
            query |= {name: page.findtext(field, "") for name, field in markers.items()}
            # Some servers encode this marker, and some do not.
            if query.get("key-marker") and query["key-marker"] not in names:
                query["key-marker"] = decode(query["key-marker"])
            if (position := tuple(query[name] for name in markers)) in seen or not position[0]:
                raise self.client.unreadable()
            seen.add(position)

    def _stored(self, key: str, entry: ET.Element) -> Stored:
        is_restored = entry.find("RestoreStatus/RestoreExpiryDate") is not None
        try:
            return Stored(
                key=key,
                size=int(entry.findtext("Size", "")),
                etag=entry.findtext("ETag", "").strip('"'),
                at_s=datetime.fromisoformat(entry.findtext("LastModified", "")).timestamp(),
                version=entry.findtext("VersionId", ""),
                is_current=entry.findtext("IsLatest") != "false",
                is_archived=entry.findtext("StorageClass") in ARCHIVES and not is_restored,
            )
        except ValueError:
            raise self.client.unreadable() from None


def _of_version(version: str) -> dict[str, str]:
    return {"versionId": version} if version else {}
