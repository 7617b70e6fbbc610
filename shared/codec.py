"""Encodes Structs as bytes, and decodes them; no other module does.

MessagePack inside (etcd, streams), JSON outside. Decoding raises only ``RecordUnreadable``, so that
a damaged record can be set aside instead of stopping a loop.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, TypeVar

import msgspec

from shared.errors import RecordUnreadable

T = TypeVar("T")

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


def unpack_each(many: Sequence[bytes], kind: type[T]) -> tuple[T, ...]:
    """Decode many as ``unpack`` does, without its cost for each. Raises RecordUnreadable."""
    decoder = _unpackers.get(kind)
    if decoder is not None:
        with contextlib.suppress(ValueError, msgspec.DecodeError):
            return tuple(map(decoder.decode, many))
    return tuple(unpack(each, kind) for each in many)


def to_json(record: object) -> bytes:
    return _json.encode(record)
