"""Applies the entries of layers to a tree in memory, as a container runtime does on disk. Pure.

Paths are resolved inside the tree, so neither ``..`` nor a symbolic link leads out of it.
"""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass, field

from shared.errors import ImageUnfit

_WHITEOUT, _OPAQUE = ".wh.", ".wh..wh..opq"
# Linux's limits.
_LINKS_MAX, _NAME_BYTES_MAX, _PATH_BYTES_MAX = 40, 255, 4095
DEPTH_MAX = 256


def _implied_directory() -> tarfile.TarInfo:
    entry = tarfile.TarInfo()
    entry.type, entry.mode = tarfile.DIRTYPE, 0o755
    return entry


@dataclass(slots=True)
class Node:
    """Hard links share an ``entry``. ``layer`` is the last one that wrote it, or below it."""

    layer: int
    entry: tarfile.TarInfo = field(default_factory=_implied_directory)
    children: dict[str, Node] = field(default_factory=dict)


class Tree:
    def __init__(self) -> None:
        self.root = Node(0)

    def apply(self, entry: tarfile.TarInfo, layer: int) -> None:
        """Raises ImageUnfit."""
        directory, name = _split(entry.name)
        if not name:
            return
        if name.startswith(_WHITEOUT):
            parent = self._directory(directory, layer, create=name == _OPAQUE)
            if parent is not None:
                hidden = list(parent.children) if name == _OPAQUE else [name[len(_WHITEOUT) :]]
                _hide(parent, hidden, layer)
            return
        if entry.islnk():
            entry = self._linked(entry, layer)
        parent = self._directory(directory, layer, create=True)
        assert parent is not None, "it is created"
        before = parent.children.get(name)
        children = before.children if before is not None and entry.isdir() else {}
        parent.children[name] = Node(layer, entry, children)

    def walk(self) -> Iterator[tuple[str, tarfile.TarInfo]]:
        """Yield each path with its entry, directories before their content."""
        stack = [("", self.root)]
        while stack:
            path, node = stack.pop()
            if path:
                yield path[1:], node.entry
            names = sorted(node.children, reverse=True)
            stack += ((f"{path}/{name}", node.children[name]) for name in names)

    def _linked(self, link: tarfile.TarInfo, layer: int) -> tarfile.TarInfo:
        directory, name = _split(link.linkname)
        parent = self._directory(directory, layer, create=False)
        target = None if parent is None else parent.children.get(name)
        if target is None or target.entry.isdir():
            raise ImageUnfit(f"the hard link {link.name[:200]!r} of a layer points to no file")
        return target.entry

    def _directory(self, path: str, layer: int, *, create: bool) -> Node | None:
        """Return a directory by a path that may have symbolic links."""
        trail, rest, links = [self.root], path.split("/")[::-1], 0
        while rest:
            name = rest.pop()
            if name in ("", ".", ".."):
                del trail[max(1, len(trail) - (name == "..")) :]
                continue
            node = trail[-1].children.get(name)
            if node is not None and node.entry.issym():
                links += 1
                del trail[1 if node.entry.linkname.startswith("/") else len(trail) :]
                rest += node.entry.linkname.split("/")[::-1]
            elif node is not None and node.entry.isdir():
                trail.append(node)
            elif create:
                trail[-1].children[name] = node = Node(layer)
                trail.append(node)
            else:
                return None
            if links > _LINKS_MAX or len(trail) > DEPTH_MAX:
                raise ImageUnfit(f"the path {path[:200]!r} of a layer is a loop, or too deep")
        for node in trail if create else ():
            node.layer = layer
        return trail[-1]


def _split(path: str) -> tuple[str, str]:
    encoded = path.encode(errors="surrogateescape")
    too_long = (
        max(map(len, encoded.split(b"/"))) > _NAME_BYTES_MAX or len(encoded) > _PATH_BYTES_MAX
    )
    if too_long or "\0" in path:
        raise ImageUnfit(f"the path {path[:200]!r} of a layer is too long or not valid")
    return posixpath.split(posixpath.normpath("/" + path.lstrip("/")))


def _hide(parent: Node, names: list[str], layer: int) -> None:
    """Remove what lower layers have put under some names; a whiteout spares its own layer."""
    for name in names:
        node = parent.children.get(name)
        if node is not None and node.layer < layer:
            del parent.children[name]
        elif node is not None:
            _hide(node, list(node.children), layer)
