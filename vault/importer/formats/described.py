"""Defines the result of reading a VM's definition, and the error for input that cannot be used."""

from typing import Any, Dict, List, NamedTuple, Optional


class Image(NamedTuple):
    """A disk as its guest sees it.

    ``options`` are for ``qemu-nbd -r 'json:{...}'``; they leave QEMU nothing to guess. ``paths``
    are all files that QEMU reads then. ``used_bytes`` is None if the format does not tell.
    """

    format: str
    size_bytes: int
    used_bytes: Optional[int]
    options: Dict[str, Any]
    paths: List[str]


class Described(NamedTuple):
    """``vm`` is a ``FoundVm`` as JSON, without ``guest``. ``images`` are by the ``ref`` of disks;
    a disk with an obstacle has none. ``in_use``: lock files show that a guest runs.
    """

    vm: Dict[str, Any]
    images: Dict[str, Image]
    in_use: bool = False


class Unfit(Exception):
    """Something cannot be imported; ``message`` has the cause and the remedy."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message
