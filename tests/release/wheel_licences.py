"""Lists the wheels that the Debian package bundles, for its copyright file."""

from __future__ import annotations

import email
import tarfile
import zipfile
from pathlib import Path
from typing import IO

# A longer field is the licence's whole text.
NAME_CHARACTERS_MAX = 60


def bundled_wheels(data: Path) -> list[str]:
    """Return name, version and licence of other projects' wheels, also of those in archives."""
    lines = {_describe(wheel) for wheel in data.rglob("*.whl")}
    for path in data.glob("archives/*.tar"):
        with tarfile.open(path) as archive:
            for member in archive:
                if member.name.endswith(".whl") and (wheel := archive.extractfile(member)):
                    lines.add(_describe(wheel))
    return sorted((line for line in lines if not line.startswith("novacron")), key=str.lower)


def _describe(wheel: Path | IO[bytes]) -> str:
    with zipfile.ZipFile(wheel) as files:
        # Deeper ones are those of vendored projects.
        paths = (name for name in files.namelist() if name.endswith(".dist-info/METADATA"))
        metadata = email.message_from_string(files.read(min(paths, key=len)).decode())
    classifiers = [
        classifier.rpartition(" :: ")[2]
        for classifier in metadata.get_all("Classifier", [])
        if classifier.startswith("License :: ")
    ]
    named = metadata.get("License", "").strip()
    licence = (
        metadata.get("License-Expression")
        or ", ".join(classifiers)
        or (named if len(named) <= NAME_CHARACTERS_MAX else "")
        or "see the wheel"
    )
    return f"{metadata['Name']} {metadata['Version']}: {' '.join(licence.split())}"
