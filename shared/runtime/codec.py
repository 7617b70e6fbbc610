"""Encodes Structs as bytes, and decodes them; no other module does.

MessagePack inside (etcd, streams), JSON outside. Decoding raises only ``RecordUnreadable``, so that
a damaged record can be set aside instead of stopping a loop.
"""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

from shared.errors import RecordUnreadable

T = TypeVar("T")

# In MessagePack, this byte and a length of four bytes begin an array.
_ARRAY_32 = b"\xdd"
_packer = msgspec.msgpack.Encoder()
_json = msgspec.json.Encoder()
_unpackers: dict[Any, msgspec.msgpack.Decoder[Any]] = {}


def pack(record: object) -> bytes:
    return _packer.encode(record)


def unpack(data: bytes, kind: type[T]) -> T:
    """Decode ``data`` as ``kind`` (a Struct, or a tagged union of them).

    Raises RecordUnreadable.
    """
    decoder = _unpackers.get(kind)
    if decoder is None:
        decoder = _unpackers.setdefault(kind, msgspec.msgpack.Decoder(kind))
    try:
        decoded: T = decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        name = getattr(kind, "__name__", str(kind))
        raise RecordUnreadable(f"cannot decode {len(data)} bytes as {name}: {error}") from error
    return decoded


def unpack_joined(data: bytes, count: int, kind: type[T]) -> tuple[T, ...]:
    """Decode ``count`` packed values that follow each other. Raises RecordUnreadable."""
    array_of = tuple[kind, ...]  # type: ignore[valid-type]
    return unpack(_ARRAY_32 + count.to_bytes(4, "big") + data, array_of)


def to_json(record: object) -> bytes:
    return _json.encode(record)
