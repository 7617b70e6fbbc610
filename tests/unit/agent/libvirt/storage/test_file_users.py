"""Finds who needs a file: read from domains' XML, found on the node, judged."""

from __future__ import annotations

import asyncio
import json
import math
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import file_paths
from agent.libvirt.storage import file_users as libvirt_file_users
from agent.libvirt.storage.domain_scan import DomainTexts, LibvirtDomainTexts
from agent.libvirt.storage.file_claims import Claim, FileOnNode, Uncertainty, Use, judge
from agent.libvirt.storage.file_paths import FilePlaces, ResolvedFile, place_of
from agent.libvirt.storage.layers import Layer, PoolPlace
from agent.libvirt.xml.domain_files import FileName, files_of_domain
from shared.errors import HypervisorError, PoolAtWork, PoolSilent
from shared.parts.attachments import PoolFile
from tests.contract.disks.disk_files import qemu_img

ROOT = PoolFile(pool="default", name="root.qcow2")
OVER = PoolFile(pool="default", name="over.qcow2")


def on_node(file: PoolFile, number: int) -> FileOnNode:
    path = f"/images/{file.name}"
    parents = (ResolvedFile("/images", (1, 2)), ResolvedFile("/", (1, 1)))
    return FileOnNode(file=file, path=path, place=ResolvedFile(path, (1, number)), parents=parents)


def test_a_file_below_one_that_stays_stays_as_well() -> None:
    files = [on_node(ROOT, 10), on_node(OVER, 11)]
    lies_over = Claim(path="/images/root.qcow2", by="'over.qcow2' lies over it", over=OVER)
    places = {"/images/root.qcow2": ResolvedFile("/images/root.qcow2", (1, 10))}
    assert judge(files, [lies_over], places, ()) == {}
    in_use = Claim(path="/images/over.qcow2", by="domain 'a' has it")
    places["/images/over.qcow2"] = ResolvedFile("/images/over.qcow2", (1, 11))
    verdicts = judge(files, [lies_over, in_use], places, ())
    assert {file: verdict.reason for file, verdict in verdicts.items()} == {
        ROOT: "'over.qcow2' lies over it",
        OVER: "domain 'a' has it",
    }


def test_a_shared_directory_keeps_no_file_that_novacron_has_made() -> None:
    claim = Claim(path="/images", by="domain 'a' has it", is_disk=False)
    verdicts = judge([on_node(ROOT, 10)], [claim], {"/images": ResolvedFile("/images", (1, 2))}, ())
    assert verdicts[ROOT].use is Use.OPEN


@pytest.mark.parametrize("is_disk", [True, False])
def test_only_a_disk_that_cannot_be_looked_at_may_be_the_file(is_disk: bool) -> None:
    claim = Claim(path="/home/a", by="domain 'a' has it", is_disk=is_disk)
    verdicts = judge([on_node(ROOT, 10)], [claim], {"/home/a": ResolvedFile("/home/a")}, ())
    assert [verdict.use for verdict in verdicts.values()] == [Use.OPEN] * is_disk


@pytest.mark.parametrize(
    ("same_size", "use"),
    [({}, Use.OPEN), ({"/home/a": True}, Use.LIKELY), ({"/home/a": False}, None)],
)
def test_unreadable_disk_of_another_size_is_not_taken_for_the_file(
    same_size: dict[str, bool], use: Use | None
) -> None:
    claim = Claim(path="/home/a", by="domain 'a' has it", domain="a")
    file = replace(on_node(ROOT, 10), same_size=same_size)
    verdict = judge([file], [claim], {"/home/a": ResolvedFile("/home/a")}, ()).get(ROOT)
    assert (verdict and verdict.use) == use


@pytest.mark.parametrize(
    ("volume", "use"),
    [("", Use.OPEN), ("else", Use.OPEN), (ROOT.name, Use.LIKELY), (None, Use.LIKELY)],
)
def test_a_doubt_counts_for_files_of_novacron_only_with_a_sign(
    volume: str | None, use: Use
) -> None:
    verdicts = judge(
        [on_node(ROOT, 10)],
        (),
        {},
        [Uncertainty(reason="?"), Uncertainty(reason="!", volume=volume)],
    )
    assert verdicts[ROOT].use is use


def test_a_copy_of_an_image_stays_while_an_unreadable_disk_may_lie_over_it() -> None:
    doubt = Uncertainty(reason="/home/a of domain 'a' may be an overlay of it", pool="images")
    image = PoolFile(pool="images", name="img-1.img")
    verdicts = judge([on_node(ROOT, 10), on_node(image, 11)], (), {}, [doubt])
    assert {file: verdict.use for file, verdict in verdicts.items()} == {
        ROOT: Use.OPEN,
        image: Use.LIKELY,
    }


def test_a_live_definition_says_what_the_persistent_one_leaves_open() -> None:
    disk = "<disk><driver type='qcow2'/><source file='/a'/>{}<target dev='vda'/></disk>"
    live, persistent = (f"<domain>{disk.format(each)}</domain>" for each in ("<backingStore/>", ""))
    for texts, is_open in (
        ((persistent,), True),
        ((live, persistent), False),
        ((persistent, live), False),
    ):
        files = files_of_domain(texts)
        assert files is not None
        assert files[FileName("/a")].may_have_backing_file is is_open


def test_every_path_in_a_domain_counts_but_what_people_write_about_it() -> None:
    text = (
        "<domain><title>/title</title><metadata><a b='/metadata'/></metadata><os><nvram>/nvram"
        "</nvram></os><devices><filesystem><source dir='/shared'/>"
        "<target dir='/'/></filesystem></devices></domain>"
    )
    files = files_of_domain([text])
    assert files is not None
    assert {name.path for name in files} == {"/nvram", "/shared"}
    assert files_of_domain(["<domain"]) is None


class BusyPools:
    """Two pools, of which libvirt writes an image into ``busy`` and refuses to refresh it."""

    def __init__(self) -> None:
        self.refreshed: list[str] = []
        self.offered = {"default": False, "busy": False}

    async def ask_all(self, work: object) -> dict[str, PoolPlace]:
        names = ("busy", "default", "somebodys")
        return {name: PoolPlace(name=name, directory=f"/{name}", is_active=True) for name in names}

    async def call(self, pool: str, work: Callable[[object], object]) -> object:
        return work(self)

    def read(self, _: object, pool: str, *, refresh: bool) -> dict[str, Layer]:
        if refresh:
            self.refreshed.append(pool)
            if pool == "busy":
                raise PoolAtWork("pool 'busy' has asynchronous jobs running")
        return {f"/{pool}/a": Layer(name="a", pool=pool)}


def test_only_the_pool_of_a_file_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    pools: Any = BusyPools()
    monkeypatch.setattr(libvirt_file_users, "read_layers", pools.read)
    settings = LibvirtSettings(pools=("default", "busy"))
    users = libvirt_file_users.FileUsers(Mock(), pools, settings)
    node = asyncio.run(users.read((), {"default"}))
    assert {"/busy/a", "/default/a", "/somebodys/a"} <= node.layers.keys()
    assert {*pools.refreshed} == {"default", "busy"}
    with pytest.raises(PoolAtWork):
        asyncio.run(users.read((), {"busy"}))


@pytest.mark.virtual_clock
@pytest.mark.parametrize("all_pools", [False, True])
@pytest.mark.parametrize("fault", ["fails", "is slow"])
@pytest.mark.parametrize("faulty", ["default", "somebodys"])
async def test_a_pool_that_is_not_read_proves_no_file_unused(
    monkeypatch: pytest.MonkeyPatch, faulty: str, fault: str, all_pools: bool
) -> None:
    async def call(pool: str, _: object) -> dict[str, Layer]:
        if pool == faulty and fault == "fails":
            raise HypervisorError("cannot open volume")
        if pool == faulty:
            await asyncio.sleep(2 * libvirt_file_users.POOL_LIMIT_S)
        below = "/default/a" if pool == faulty else ""
        found = Layer(name="a", pool=pool), Layer(name="b", pool=pool, below=below)
        return {f"/{pool}/{layer.name}": layer for layer in found}

    pools: Any = BusyPools()
    pools.call, pools.target = call, AsyncMock(return_value=Path("/default"))
    places = AsyncMock(side_effect=lambda paths: {path: place_of(path) for path in paths})
    monkeypatch.setattr(FilePlaces, "find", places)
    users = libvirt_file_users.FileUsers(Mock(), pools, LibvirtSettings(pools=("default",)))
    file = PoolFile(pool="default", name="a")
    reading = users.read((), {"default"}, all_pools=all_pools)
    if (faulty, fault) == ("default", "fails"):
        with pytest.raises(HypervisorError, match="cannot open"):
            await reading
        return
    is_read = fault == "is slow" and (faulty == "default" or all_pools)
    found = await users.judge([file], await reading)
    assert found[file].use is (Use.CERTAIN if is_read else Use.OPEN)


@pytest.mark.parametrize("silent", ["list of pools", "pool", "domain"])
@pytest.mark.parametrize("is_first_answer", [False, True])
async def test_what_does_not_answer_keeps_its_known_uses(
    monkeypatch: pytest.MonkeyPatch, silent: str, is_first_answer: bool
) -> None:
    is_silent = False

    async def ask_all(work: object) -> dict[str, PoolPlace]:
        if is_silent and silent == "list of pools":
            raise PoolSilent("a pool hangs")
        return await BusyPools().ask_all(work)

    async def call(pool: str, _: object) -> dict[str, Layer]:
        assert not (is_silent and (silent, pool) == ("list of pools", "somebodys"))
        if is_silent and (silent, pool) == ("pool", "somebodys"):
            raise PoolSilent("it hangs")
        below = "/default/a" if (silent, pool) == ("pool", "somebodys") else ""
        return {f"/{pool}/a": Layer(name="a", pool=pool, below=below)}

    async def read(_: object) -> tuple[DomainTexts, ...]:
        disk = "<disk type='volume'><source pool='default' volume='a'/></disk>"
        texts = (f"<domain><devices>{disk * (silent != 'pool')}</devices></domain>",)
        is_hung = is_silent and silent == "domain"
        return (DomainTexts(name="other", uuid="1", texts=None if is_hung else texts),)

    pools: Any = BusyPools()
    pools.ask_all, pools.call, pools.ceph = ask_all, call, {}
    pools.target, pools.directory_of = AsyncMock(return_value=Path("/default")), Path("/").joinpath
    monkeypatch.setattr(LibvirtDomainTexts, "read", read)
    monkeypatch.setattr(LibvirtDomainTexts, "sizes", AsyncMock(return_value={}))
    users = libvirt_file_users.FileUsers(Mock(), pools, LibvirtSettings(pools=("default",)))
    file = PoolFile(pool="default", name="a")
    if not is_first_answer:
        await users.find([file], "", all_pools=False)
    is_silent = True
    unknown = {"list of pools": Use.CERTAIN, "pool": Use.OPEN, "domain": Use.LIKELY}[silent]
    found = await users.find([file], "", all_pools=False)
    assert found[file].use is (unknown if is_first_answer else Use.CERTAIN)
    if silent != "domain":
        with pytest.raises(PoolSilent):
            await users.find([file], "", all_pools=True)


def test_links_lead_to_one_place(tmp_path: Path) -> None:
    file, link, other = tmp_path / "a", tmp_path / "b", tmp_path / "c"
    file.touch()
    link.symlink_to(file)
    os.link(file, other)
    assert place_of(str(link)).is_same(place_of(str(file)))
    assert place_of(str(other)).is_same(place_of(f"{tmp_path}//a"))
    assert place_of(str(tmp_path / "none")).missing
    # The agent's own /tmp is not the one that libvirt sees.
    assert not place_of("/tmp/none-of-this-name").is_known


def test_backing_files_are_read_from_headers(tmp_path: Path) -> None:
    base, over, by_json, raw = (tmp_path / name for name in ("base", "over", "json", "raw"))
    qemu_img("create", "-f", "qcow2", base, "1M")
    qemu_img("create", "-f", "qcow2", "-b", "base", "-F", "qcow2", over)
    named = json.dumps({"driver": "qcow2", "file": {"driver": "file", "filename": str(base)}})
    qemu_img("create", "-f", "qcow2", "-b", f"json:{named}", "-F", "qcow2", by_json)
    raw.write_bytes(bytes(512))
    paths = [str(each) for each in (base, over, by_json, raw, tmp_path / "none")]
    found = asyncio.run(FilePlaces().backing_files(paths))
    assert [found[path] for path in paths] == ["", str(base), str(base), "", None]


async def test_a_directory_is_skipped_only_while_a_scan_of_it_is_overdue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow, other = str(tmp_path / "slow"), str(tmp_path / "other")
    is_reading, answers = threading.Event(), threading.Event()

    def blocking(path: str) -> ResolvedFile:
        if path == slow:
            is_reading.set()
            answers.wait()
        return place_of(path)

    async def knows_other() -> bool:
        return (await places.find([other]))[other].is_known

    monkeypatch.setattr(file_paths, "place_of", blocking)
    places = FilePlaces()
    first = asyncio.create_task(places.find([slow]))
    try:
        await asyncio.to_thread(is_reading.wait)
        assert await knows_other()
        with monkeypatch.context() as later:
            later.setattr(asyncio.get_running_loop(), "time", lambda: math.inf)
            assert not await knows_other()
    finally:
        answers.set()
    assert (await first)[slow].is_known
    assert await knows_other()
