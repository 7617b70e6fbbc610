"""Defines what a VM's and an operation's record say about a move to a cloud.

docs/decisions/0104-cloud-moves.md has the table of which guest may run at each step.
"""

from __future__ import annotations

from msgspec import Struct


class Moved(Struct, frozen=True, kw_only=True, gc=False):
    """The hold on an original, whose disks become the VM ``vm`` at the cloud ``cloud``.

    That VM's instance has ``tag``. ``is_created``: that VM has been recorded. Once its record is
    removed, ``instance`` is the id that it had, and ``is_gone`` says that it was terminated or had
    no instance. ``name`` is the original's name before the move. ``imported_as`` is the VM that has
    taken over from the instance, by an import that has ended.
    """

    cloud: str
    cloud_name: str
    vm: str
    tag: str
    name: str
    is_created: bool = False
    instance: str = ""
    is_gone: bool = False
    imported_as: str = ""

    @property
    def why_held(self) -> str:
        verb = "has moved" if self.is_created else "is moving, or has moved,"
        return f"it {verb} to cloud {self.cloud_name}: free it with novacron vm migrate --back"


class Destination(Struct, frozen=True, kw_only=True, gc=False):
    """The VM to create at the cloud ``cloud`` (an id), by the names in that cloud's maps.

    ``disks_gib`` are the disks to upload; the first is the root disk.
    """

    cloud: str
    name: str
    flavor: str
    networks: tuple[str, ...]
    disks_gib: tuple[tuple[str, int], ...]
    uefi: bool = False
    description: str = ""
    labels: dict[str, str] = {}


class CloudMoveJournal(Struct, frozen=True, kw_only=True, tag="cloud_move", gc=False):
    """The ``backup`` of the VM ``vm`` in ``target`` becomes the VM ``new_vm`` at a cloud.

    In a migration, the operation's target is the original, whose guest was ``asked`` to shut down
    within ``shutdown_s``. ``child`` is the operation that makes its backup, and later the one that
    creates the VM. ``failures`` counts the uploads that have failed and were repeated.
    """

    to: Destination
    new_vm: str
    target: str
    vm: str
    backup: str = ""
    allow_clear: bool = False
    shutdown_s: int = 0
    asked: bool = False
    was_running: bool = False
    child: str = ""
    failures: int = 0


class CloudReturnJournal(Struct, frozen=True, kw_only=True, tag="cloud_return", gc=False):
    """Frees the original that is the operation's target.

    ``confirmed``: a person has stated that no instance of it runs. Otherwise, if that
    ``was_running``, the operation ``child`` shuts it down.
    """

    confirmed: bool = False
    was_running: bool = False
    child: str = ""
