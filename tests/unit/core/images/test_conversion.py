"""Tests the conversion of container images with the real sqfstar, against ``umoci unpack``."""

from __future__ import annotations

import os
import stat
import subprocess
import tarfile
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from controlplane.images.oci.converter import outcome_of
from controlplane.images.oci.job import Job
from shared.parts.containers import HEADER_BYTES
from tests.worlds.core.container_images import Layout, entry, tar_of

# CAP_NET_BIND_SERVICE, as tarfile keeps bytes that are not UTF-8.
CAPABILITY = b"\1\0\0\2\0\4\0\0\0\0\0\0\x80\0\0\0\0\0\0\0".decode(errors="surrogateescape")
NAMES = st.sampled_from(["a", "b", "é c", "n" * 120])
DIRECTORIES = st.sampled_from(["", "d", "d/e", "f", "link"])
OWNERS = st.sampled_from([0, 101, 3_000_000])


def convert(archive, directory, **limits):
    """Return the outcome, with the disk in ``directory``."""
    (directory / "in").write_bytes(archive)
    with (
        (directory / "in").open("rb") as source,
        tempfile.TemporaryFile() as spool,
        (directory / "disk").open("w+b") as output,
    ):
        files = {"source": source.fileno(), "spool": spool.fileno(), "output": output.fileno()}
        return outcome_of(
            Job(blobs=None, keep_free_bytes=0, **{"bytes_max": 10**9} | limits | files)
        )


def described(root):
    found, inodes = {}, {}
    for path in sorted(root.rglob("*")):
        about, name = path.lstat(), str(path.relative_to(root))
        is_file = stat.S_ISREG(about.st_mode)
        content = path.read_bytes() if is_file else path.is_symlink() and path.readlink()
        xattrs = {key: os.getxattr(path, key) for key in os.listxattr(path)} if is_file else {}
        first_name = inodes.setdefault(about.st_ino, name)
        found[name] = (about.st_mode, about.st_uid, about.st_gid, content, xattrs, first_name)
    return found


def unpacked(archive, directory):
    outcome = convert(archive, directory)
    assert outcome.image, outcome.message
    unsquashfs = ("unsquashfs", "-q", "-n", "-o", str(HEADER_BYTES), "-d", directory / "ours")
    subprocess.run((*unsquashfs, directory / "disk"), check=True)
    return described(directory / "ours")


@st.composite
def layers(draw):
    """Like real ones, a layer has its whiteouts first, and a directory before its content."""
    hidden = draw(st.lists(st.tuples(DIRECTORIES, NAMES | st.sampled_from(["e", "f"])), max_size=2))
    entries = [entry(f"{directory}/.wh.{name}") for directory, name in hidden]
    files = []
    for directory in sorted(draw(st.sets(DIRECTORIES, min_size=1))):
        if directory in ("d/e", "f"):
            mode, uid = draw(st.sampled_from([0o700, 0o1777, 0o2755])), draw(OWNERS)
            entries.append(entry(directory, kind=tarfile.DIRTYPE, mode=mode, uid=uid))
            entries += [entry(f"{directory}/.wh..wh..opq")] * draw(st.integers(0, 1))
        for name in draw(st.lists(NAMES, unique=True, max_size=3)):
            path, kind = f"./{directory}/{name}", draw(st.sampled_from("ffflsp"))
            fields = {"uid": draw(OWNERS), "gid": draw(OWNERS)}
            if kind == "l" and files and directory != "link":
                entries.append(
                    entry(path, kind=tarfile.LNKTYPE, linkname=draw(st.sampled_from(files)))
                )
            elif kind in "sp":
                kinds = {"s": tarfile.SYMTYPE, "p": tarfile.FIFOTYPE}
                entries.append(
                    entry(path, kind=kinds[kind], linkname="/x" * (kind == "s"), **fields)
                )
            else:
                xattrs = {
                    "SCHILY.xattr.security.capability": CAPABILITY,
                    "SCHILY.xattr.user.k": "v",
                }
                fields["pax_headers"] = xattrs if draw(st.booleans()) else {}
                fields["mode"] = draw(st.sampled_from([0, 0o644, 0o4755]))
                entries.append(entry(path, draw(st.binary(max_size=8)), **fields))
                files.append(path)
    return entries


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can unpack owners and capabilities")
@settings(max_examples=30, deadline=None)
@given(st.lists(layers(), min_size=2, max_size=4))
def test_layers_give_the_tree_that_umoci_gives(random_layers):
    base = [entry("d", kind=tarfile.DIRTYPE), entry("link", kind=tarfile.SYMTYPE, linkname="/d")]
    layout = Layout(base, *random_layers)
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        image = f"{layout.write(directory / 'layout')}:1"
        subprocess.run(
            ("umoci", "raw", "unpack", "--image", image, directory / "theirs"), check=True
        )
        assert unpacked(layout.archive(), directory) == described(directory / "theirs")


def test_entries_stay_inside_the_image(tmp_path):
    up = entry("up", kind=tarfile.SYMTYPE, linkname="../../..")
    layout = Layout([entry("../x", b"1"), entry("/a/../../y", b"2"), up, entry("up/z", b"3")])
    assert unpacked(layout.archive(), tmp_path).keys() == {"up", "x", "y", "z"}
    assert not (tmp_path.parent / "x").exists()


def test_hard_link_outlives_the_deletion_of_its_first_name(tmp_path):
    first = [entry("a", b"kept"), entry("b", kind=tarfile.LNKTYPE, linkname="a")]
    tree = unpacked(Layout(first, [entry(".wh.a")]).archive(), tmp_path)
    assert {name: facts[3] for name, facts in tree.items()} == {"b": b"kept"}


def altered():
    layout = Layout([entry("a", b"x")])
    layout.files[layout.path_of(layout.layers[0]["digest"])] += b"\0"
    return layout.archive()


LOOP = [entry("a", kind=tarfile.SYMTYPE, linkname="a"), entry("a/b")]
THREE = Layout([entry("a", bytes(50_000)), entry("b"), entry("c")]).archive()


@pytest.mark.parametrize(
    ("archive", "limits", "message"),
    [
        (altered(), {}, "layer 1 does not match its digest"),
        (Layout([], architecture="arm64").archive(), {}, "only for linux/arm64"),
        (THREE, {"bytes_max": 40_000}, "unpack to more than"),
        (THREE, {"entries_max": 2}, "more than 2 entries"),
        (THREE[:1800], {}, "damaged or truncated"),
        (Layout(LOOP).archive(), {}, "is a loop"),
        (
            Layout([entry("a", kind=tarfile.LNKTYPE, linkname="b")]).archive(),
            {},
            "points to no file",
        ),
        (tar_of([entry("./etc/passwd")]), {}, "not docker export"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unfit_image_is_refused_with_its_reason(tmp_path, archive, limits, message):
    assert message in convert(archive, tmp_path, **limits).message
