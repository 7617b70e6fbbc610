"""Reads and checks VMware's disks: one sparse file, or a descriptor with the extents beside it."""

import os
import re
import zlib
from typing import Dict, Iterator, List, NamedTuple, Optional, Tuple

from vault.importer.formats.definition_text import declared_encoding, encoding_of
from vault.importer.formats.described import Unfit
from vault.importer.formats.source_file import (
    MIB,
    SECTOR,
    Layout,
    Place,
    SourceFile,
    decode_path,
    encode_path,
    open_file,
)

MAGIC = b"KDMV"
DESCRIPTOR_MAGIC = b"# Disk DescriptorFile"
_SNAPSHOT_MAGICS = (b"COWD", b"\xbe\xba\xfe\xca")
_HEADER = "<4sIIQQQQIQQQ5xH"
_IN_FOOTER = 2**64 - 1
_DEFLATE = 1
_EXTENT = re.compile(
    r'(RW|RDONLY|NOACCESS)[ \t]+([0-9]{1,15})[ \t]+([A-Z]+)(?:[ \t]+"([^"\r]{1,511})")?'
    r"(?:[ \t]+([0-9]{1,15}))?"
)
_SETTING = re.compile(r"([A-Za-z0-9_.]+)[ \t]*=(.*)")
_SPLIT_TYPES = ("monolithicFlat", "vmfs", "twoGbMaxExtentSparse", "twoGbMaxExtentFlat")
_DEVICE_TYPES = ("fulldevice", "partitioneddevice", "vmfsraw", "vmfsrdm", "vmfspassthrough")
_MERGE = "delete the VM's snapshots, which merges them, or create a full clone or an OVA of it"


class _Header(NamedTuple):
    magic: bytes
    version: int
    flags: int
    sectors: int
    grain_sectors: int
    descriptor_at: int
    descriptor_sectors: int
    table_entries: int
    spare_directory_at: int
    directory_at: int
    data_at: int
    compression: int


class Extent(NamedTuple):
    """``encoding`` is that of ``name`` in the descriptor."""

    size_bytes: int
    is_sparse: bool
    name: str
    offset: int
    encoding: str


def read_vmdk(file: SourceFile, start_bytes: int) -> Layout:
    """Return the layout of a disk that is one sparse file."""
    layout = _read_sparse(file, start_bytes)
    text = _embedded_descriptor(file)
    _check_settings(file, text)
    if "parentCID" not in text or len(re.findall(r"(?m)^RW ", text)) > 1:
        raise Unfit(
            "wrong_format",
            f"{file.place} is one part of a split disk: specify the small .vmdk that lists the "
            "parts",
        )
    return layout


def _embedded_descriptor(file: SourceFile) -> str:
    header = _Header(*file.unpack(_HEADER, 0))
    length = min(header.descriptor_sectors * SECTOR, MIB)
    return _text(file.read(header.descriptor_at * SECTOR, length))


def read_settings(file: SourceFile) -> Dict[str, str]:
    """Return the settings of a file's descriptor in lower case; an extent has none."""
    if file.read_up_to(0, len(MAGIC)) == MAGIC:
        return dict(_settings(_embedded_descriptor(file)))
    return dict(_settings(_text(file.read_up_to(0, MIB)))) if file.size < MIB else {}


def is_sparse(file: SourceFile) -> bool:
    magic = file.read_up_to(0, 4)
    if magic in _SNAPSHOT_MAGICS:
        raise file.has_parent(_MERGE)
    return magic == MAGIC


def read_extents(file: SourceFile) -> List[Extent]:
    """Return the extents that a descriptor lists. QEMU parses it again, and skips lines that it
    does not know; so every line must be one that both understand alike.
    """
    text = _text(file.read_up_to(0, MIB)) if file.size < MIB else ""
    if "createType" not in text:
        raise file.not_of_format("VMDK")
    _check_settings(file, text)
    extents, declared = [], declared_encoding(encode_path(text))
    for number, line in enumerate(text.lstrip("\ufeff").split("\n"), start=1):
        line = line.strip(" \t\r")
        extent = _EXTENT.fullmatch(line)
        if extent:
            extents.append(_extent(file, declared, extent.groups()))
        elif line and not line.startswith("#") and not _SETTING.fullmatch(line):
            raise file.damaged(f"line {number} of its descriptor cannot be parsed")
    if not extents or "parentCID" not in text:
        raise file.damaged("its descriptor is incomplete")
    # A descriptor that lost its last extents would else pass for that of a smaller disk.
    if len(extents) > 1 or extents[0].is_sparse or re.search(r"-f001\.vmdk$", extents[0].name):
        if "ddb." not in text:
            raise file.cut_off("its descriptor ends after the extents")
        if not any(f'createType="{kind}"' in text for kind in _SPLIT_TYPES):
            raise file.unsupported("is an uncommon VMDK variant")
    return extents


def _text(content: bytes) -> str:
    return decode_path(content.partition(b"\0")[0])


def _decoded(text: str, declared: str) -> Tuple[str, str]:
    """Return a part of a descriptor with its letters decoded, and their encoding."""
    content = encode_path(text)
    encoding = encoding_of(content, declared)
    return content.decode(encoding, "replace"), encoding


def _settings(text: str) -> Iterator[Tuple[str, str]]:
    declared = declared_encoding(encode_path(text))
    for line in text.split("\n"):
        setting = _SETTING.fullmatch(line.strip())
        if setting:
            value = _decoded(setting.group(2).strip(' \t"'), declared)[0]
            yield setting.group(1).lower(), value.lower()


def _check_settings(file: SourceFile, text: str) -> None:
    for name, value in _settings(text):
        if name == "parentfilenamehint" or (name == "parentcid" and value != "ffffffff"):
            raise file.has_parent(_MERGE)
        # VirtualBox names a parent only by this UUID.
        if name == "ddb.uuid.parent" and value.strip("{0-}"):
            raise file.has_parent(_MERGE)
        if name.startswith("encryption."):
            raise file.encrypted()
        if name == "createtype" and value.startswith(_DEVICE_TYPES):
            raise Unfit(
                "raw_device",
                f"{file.place} maps a physical device: clone it to a virtual disk (vmkfstools -i)",
            )


def _extent(file: SourceFile, declared: str, fields: Tuple[str, ...]) -> Extent:
    access, sectors, kind, name, at = fields
    name, encoding = _decoded(name or "", declared)
    if access != "RW" or kind not in ("FLAT", "VMFS", "SPARSE") or not name:
        raise file.unsupported(f"has an extent of the kind {access} {kind}")
    if (kind == "FLAT") != bool(at) or not int(sectors):
        raise file.damaged(f"the line of its extent {name} is incomplete")
    if re.search(r"[/\\]", name) or name in (".", ".."):
        raise Unfit(
            "names_other_files",
            f"{file.place} names {name}, which is not beside it: put that file into its directory, "
            "and leave only its name in the descriptor",
        )
    return Extent(int(sectors) * SECTOR, kind == "SPARSE", name, int(at or 0) * SECTOR, encoding)


def read_flat(data: SourceFile, extent: Extent, start_bytes: int) -> Layout:
    """Return the layout of a flat extent, which QEMU then reads without its descriptor."""
    data.need(extent.offset + extent.size_bytes)
    window = {"offset": extent.offset, "size": extent.size_bytes}
    return Layout(
        size_bytes=extent.size_bytes,
        used_bytes=data.used_bytes,
        options={"driver": "raw", **window, "file": data.options()},
        start=data.read(extent.offset, min(start_bytes, extent.size_bytes)),
        extents=(data.place.path,),
    )


def read_split(
    file: SourceFile, extents: List[Extent], root: Optional[str], start_bytes: int
) -> Layout:
    """Return the layout of a disk whose extents are files beside its descriptor."""
    folder = os.path.dirname(file.place.path)
    paths = tuple(os.path.join(folder, extent.name) for extent in extents)
    if len(set(paths)) < len(paths):
        raise file.damaged("its descriptor lists an extent twice")
    is_flat = len(extents) == 1 and not extents[0].is_sparse
    foreign = [extent.encoding for extent in extents if extent.encoding != "utf-8"]
    # QEMU reads such a descriptor itself, and takes the bytes of each name as they are.
    if foreign and not is_flat:
        raise Unfit(
            "unsupported",
            f"{file.place} names its parts in {foreign[0]}, which QEMU cannot read: convert that "
            f"file to UTF-8 (iconv -f {foreign[0]} -t UTF-8)",
        )
    parts: List[Layout] = []
    for number, extent in enumerate(extents):
        with open_file(Place(paths[number]), folder if root is None else root) as data:
            length = 0 if parts else start_bytes
            part = _read_sparse(data, length) if extent.is_sparse else None
            parts.append(part or read_flat(data, extent, length))
            if parts[-1].size_bytes != extent.size_bytes:
                raise data.damaged("its size is not the one in its descriptor")
    if is_flat:
        return parts[0]
    return Layout(
        size_bytes=sum(part.size_bytes for part in parts),
        used_bytes=sum(part.used_bytes or 0 for part in parts),
        options={"driver": "vmdk", "backing": None, "file": file.options()},
        start=parts[0].start,
        extents=paths,
    )


def _read_header(file: SourceFile) -> _Header:
    header = _Header(*file.unpack(_HEADER, 0))
    if header.magic != MAGIC:
        raise file.not_of_format("sparse VMDK")
    # QEMU takes such a file for a descriptor, and opens whatever that names.
    if not header.sectors:
        raise Unfit(
            "names_other_files",
            f"{file.place} has no data of its own, but names other files: export the VM again",
        )
    if header.directory_at == _IN_FOOTER:
        footer_at = file.size - 2 * SECTOR
        header = _Header(*file.unpack(_HEADER, footer_at))
        marker = file.unpack("<8xII", footer_at - SECTOR)
        if header.magic != MAGIC or marker != (0, 3) or any(file.read(footer_at + SECTOR, 16)):
            raise file.cut_off("the footer of its stream is missing")
    if header.version > 3:
        raise file.unsupported(f"uses VMDK version {header.version}")
    if not (header.sectors and 0 < header.table_entries <= 512 and 0 < header.grain_sectors < 4096):
        raise file.damaged("its header has invalid values")
    return header


def _read_sparse(file: SourceFile, start_bytes: int) -> Layout:
    header = _read_header(file)
    file.need(header.data_at * SECTOR)
    grain_bytes = header.grain_sectors * SECTOR
    count = -(-header.sectors // (header.table_entries * header.grain_sectors))
    directory = file.read_table("<I", header.directory_at * SECTOR, count)
    tables = sorted(set(directory) - {0})
    if _Header(*file.unpack(_HEADER, 0)).directory_at == _IN_FOOTER:
        # The footer proves that the stream is whole, and its tables lie all over the file.
        file.need(max(tables, default=0) * SECTOR)
        grains = len(tables) * header.table_entries
    else:
        grains = _count_grains(file, header, tables)
    first = file.unpack("<I", directory[0] * SECTOR)[0] if directory[0] else 0
    return Layout(
        size_bytes=header.sectors * SECTOR,
        used_bytes=grains * grain_bytes,
        options={"driver": "vmdk", "backing": None, "file": file.options()},
        start=_read_grain(file, header, first)[:start_bytes],
    )


def _count_grains(file: SourceFile, header: _Header, tables: List[int]) -> int:
    """Return the number of grains with data; raise Unfit unless the last one is in the file."""
    grains = last = 0
    for table_at in tables:
        entries = file.read_table("<I", table_at * SECTOR, header.table_entries)
        grains += len(entries) - entries.count(0)
        last = max(last, *entries)
    _read_grain(file, header, last)
    return grains


def _read_grain(file: SourceFile, header: _Header, sector: int) -> bytes:
    grain_bytes = header.grain_sectors * SECTOR
    # 1 stands for a grain of zeros.
    if sector <= 1:
        return b""
    if header.compression != _DEFLATE:
        return file.read(sector * SECTOR, grain_bytes)
    length = min(file.unpack("<8xI", sector * SECTOR)[0], 2 * grain_bytes)
    packed = file.read(sector * SECTOR + 12, length)
    try:
        return zlib.decompressobj().decompress(packed, grain_bytes)
    except zlib.error:
        raise file.damaged("its data cannot be unpacked") from None
