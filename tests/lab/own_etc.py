"""Gives a node or a vault an /etc of its own, in which its user has a name.

It is a whole directory: `useradd` replaces the machine's /etc/passwd, and that would end a mount on
this one file in every namespace.
"""

from __future__ import annotations

from pathlib import Path

from tests.lab.commands import run


def write_etc(directory: Path, user: str, uid: int, home: Path) -> None:
    """Copy the machine's /etc into a directory, and add a user with its group."""
    etc = directory / "etc"
    run("cp", "--archive", "/etc", str(etc))
    lines = {
        "passwd": f"{user}:x:{uid}:{uid}::{home}:/usr/sbin/nologin\n",
        "group": f"{user}:x:{uid}:\n",
    }
    for name, line in lines.items():
        file = etc / name
        file.write_text(file.read_text().rstrip("\n") + "\n" + line)


def mount_etc(directory: Path) -> str:
    """Return the shell command that mounts what ``write_etc`` wrote."""
    return f"mount --bind {directory}/etc /etc"
