"""Defines the parts of a VM that runs a container image, and the settings that its init reads.

The image's settings are in the header of its disk, and the user's on the VM's seed disk. Both are
lists of ``key=value`` items that end with a NUL. They are stored in backups, so every later init
must read them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import force_setattr

from shared.text.names import Name
from shared.text.units import KIB, MIB

KERNEL, INITRD = "container-kernel", "container-initrd"
# With the same kernel, it makes the helper that reads files from backups.
HELPER_INITRD, HELPER_MEMORY_MIB = "container-files-initrd", 384
# On a busy node, an emulated guest fails the check of its timer, and panics. KVM guests skip it.
CMDLINE = "console=ttyS0 quiet cryptomgr.notests no_timer_check"
# The kernel and the init need about half of it.
MEMORY_MIB_MIN = 128
# Stands for an environment value in records and answers; in a request it keeps the present one.
HIDDEN = "(secret)"
# Of a VM's settings with their values, and of an image's.
SETTINGS_BYTES_MAX = 128 * KIB
# The disk of an image has a partition table, its settings, and from here on its squashfs.
HEADER_BYTES = MIB
SETTINGS_OFFSET = 4 * KIB
# Begins the init's own lines in the console log.
INIT_PREFIX = "[novacron] "
STARTING = "starting the program"

Word = Annotated[str, Meta(max_length=8192, pattern=r"^[^\x00]*$")]
Words = Annotated[tuple[Word, ...], Meta(max_length=256)]
EnvName = Annotated[str, Meta(max_length=256, pattern=r"^[A-Za-z_][A-Za-z0-9_.-]*$")]
EnvValue = Annotated[str, Meta(max_length=32 * KIB, pattern=r"^[^\x00]*$")]
GuestPath = Annotated[str, Meta(max_length=1024, pattern=r"^/[^\x00-\x1f]*$")]
User = Annotated[str, Meta(max_length=128, pattern=r"^[\w.$@-]+(:[\w.$@-]+)?$")]
Signal = Annotated[str, Meta(max_length=16, pattern=r"^[A-Z0-9+-]+$")]


class Mount(Struct, frozen=True, kw_only=True, gc=False):
    """A disk or volume of the VM, by its name there, and where the program sees it."""

    disk: Name
    path: GuestPath


Mounts = Annotated[tuple[Mount, ...], Meta(max_length=15)]


class ContainerSpec(Struct, frozen=True, kw_only=True, gc=False):
    """The user's settings for the container image on the first disk; null means the image's own.

    An ``entrypoint`` also drops the image's arguments. The values of ``env`` are stored encrypted,
    and shown as ``(secret)``. ``user`` is a name or number, with an optional ``:GROUP``.
    """

    entrypoint: Words | None = None
    args: Words | None = None
    env: dict[EnvName, EnvValue] = {}
    user: User | None = None
    workdir: GuestPath | None = None
    stop_signal: Signal | None = None
    mounts: Mounts = ()

    def __post_init__(self) -> None:
        force_setattr(self, "env", dict.fromkeys(self.env, HIDDEN))


class ContainerPatch(Struct, frozen=True, kw_only=True, gc=False):
    """In ``env``, null removes a variable, and ``(secret)`` keeps its value."""

    entrypoint: Words | UnsetType | None = UNSET
    args: Words | UnsetType | None = UNSET
    env: dict[EnvName, EnvValue | None] | UnsetType | None = UNSET
    user: User | UnsetType | None = UNSET
    workdir: GuestPath | UnsetType | None = UNSET
    stop_signal: Signal | UnsetType | None = UNSET
    mounts: Mounts | UnsetType | None = UNSET

    def __repr__(self) -> str:
        return "ContainerPatch(…)"


class ContainerImage(Struct, frozen=True, kw_only=True, gc=False):
    """A summary of a container image. ``id`` is the digest of its configuration, as in Docker."""

    id: str
    command: tuple[str, ...] = ()
    user: str = ""
    volumes: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()


class NextImage(Struct, frozen=True, kw_only=True, gc=False):
    """The container image that a VM gets at its next start, with the settings and the seed that
    come with it: the old image must never run with those.
    """

    id: str
    name: str
    container: ContainerSpec = ContainerSpec()
    seed: str | None = None


class ProgramStatus(Struct, frozen=True, kw_only=True, gc=False):
    """The program of a container VM in the attempt ``generation``.

    ``started``: it has run for some seconds. ``end`` is empty while it runs, and else ``exit
    status N``, ``out of memory``, or why it could not start.
    """

    generation: int
    started: bool = False
    end: str = ""
    exit_status: int | None = None
    last_lines: tuple[str, ...] = ()


def encode_settings(items: Iterable[tuple[str, str]]) -> bytes:
    """Return settings as the init reads them."""
    return b"".join(f"{key}={value}\0".encode(errors="replace") for key, value in items)
