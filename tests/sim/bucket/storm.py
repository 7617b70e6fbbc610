"""Plays random days of a target and its copy, with the product's rounds and recoveries.

``python -m tests.sim.bucket.storm 500`` runs so many seeds. One seed in four has a bucket without
versions, and so neither intruders nor a second writer.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

from tests.worlds.vault import copied_target as model
from tests.worlds.vault.copied_target import Target, changes, index_of, reported, returned, seal
from tests.worlds.vault.memory_bucket import Killed, MemoryBucket
from vault.bucket import upload
from vault.bucket.manifest import MANIFEST, NEXT, OWN
from vault.engine.faults import Fault

EVENTS, VMS, DAY_S = 40, ("vm-a", "vm-b"), 86_400
IN_MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None


class Broken(Exception):
    """Its text begins with the invariant's name."""


class Storm:
    def __init__(self, seed: int, root: Path) -> None:
        self.random, self.root = random.Random(f"bucket of {seed}"), root
        self.bucket = MemoryBucket(is_versioned=seed % 4 != 3, seed=seed)
        self.targets = [Target(root / "main", self.bucket)]
        self.serial = 0
        # The backups that were reported as off-site, and those that were deleted or given up.
        self.reported: set[str] = set()
        self.deleted: set[str] = set()
        self.snapshots: dict[str, Path] = {}
        self.late: list[bytes] = []
        self.before_intrusion: tuple[float, set[str]] | None = None
        self.is_compared = True
        self.on_file: Callable[[str], None] = lambda step: None

    def run(self) -> None:
        self.targets[0].claim()
        events: list[Callable[[Target], object]] = []
        for event, weight in ((self.back_up, 6), (self.copy, 4), (self.copy_amid_a_fault, 6)):
            events += [event] * weight
        events += [self.delete, self.delete, self.lose_repository, self.roll_back, self.drill]
        events += [self.copy_unmounted, self.lose_site, self.let_versions_expire]
        if self.bucket.is_versioned:
            events += [self.intrude, self.intrude, self.clone, self.deliver_late]
            events += [self.let_versions_expire]
        for _ in range(EVENTS):
            self.bucket.sleep(5)
            # Most happens at the newest vault.
            target = self.random.choice([*self.targets, *self.targets[-1:] * 3])
            changed_at_s = self.changed_at_s()
            self.random.choice(events)(target)
            if self.changed_at_s() != changed_at_s:
                self.check()
        self.settle()
        if self.bucket.is_versioned:
            self.intrude_with_the_passphrase()

    def name(self, kind: str) -> str:
        self.serial += 1
        return f"{kind}-{self.serial}"

    def changed_at_s(self) -> float:
        return max(versions[-1].at_s for versions in self.bucket.history.values())

    def check(self) -> None:
        self.expect("bucket_returns_what_is_off_site", None, self.reported - self.deleted)

    def expect(self, invariant: str, at_s: float | None, backups: set[str]) -> None:
        on_file, self.on_file = self.on_file, lambda step: None
        try:
            if backups and (lost := backups - returned(self.bucket, at_s)):
                raise Broken(f"{invariant}: it lacks {sorted(lost)}")
        except Fault as fault:
            raise Broken(f"{invariant}: {fault.detail}") from fault
        finally:
            self.on_file = on_file

    @contextlib.contextmanager
    def unchanged(self, invariant: str) -> Iterator[None]:
        self.bucket.steps.clear()
        yield
        if changed := changes(self.bucket.steps):
            raise Broken(f"{invariant}: {changed[0]}")

    @contextlib.contextmanager
    def fault_at_a_step(self, fault: Callable[[str], None], within: int) -> Iterator[None]:
        """Cause a fault between two requests or changes of files."""
        left = self.random.randrange(within)

        def step(text: str) -> None:
            nonlocal left
            left -= 1
            if left == -1:
                fault(text)

        self.bucket.on_step = self.on_file = step
        try:
            yield
        finally:
            self.bucket.on_step = self.on_file = lambda step: None

    def some_vm(self, target: Target) -> str | None:
        present = [vm for vm in VMS if (target.path / vm).exists()]
        return self.random.choice(present) if present else None

    def back_up(self, target: Target) -> None:
        vm = self.random.choice([*VMS, *VMS, OWN])
        target.back_up(vm, self.name("backup"))
        if self.random.random() < 0.3:
            target.begin_backup(vm)
        if vm != OWN and self.random.random() < 0.3:
            self.snapshots[vm] = shutil.copytree(target.path / vm, self.root / self.name("old"))

    def delete(self, target: Target) -> None:
        if vm := self.some_vm(target):
            for backup in list(index_of(target.path / vm)[1])[: self.random.choice([1, 9])]:
                target.delete(vm, backup)
                self.deleted.add(backup)
            target.compact(vm)

    def lose_repository(self, target: Target) -> None:
        if vm := self.some_vm(target):
            shutil.rmtree(target.path / vm)

    def roll_back(self, target: Target) -> None:
        vm = self.some_vm(target)
        old = self.snapshots.get(vm or "")
        if vm and old and (old / "config").read_text() == target.id_of(vm):
            shutil.rmtree(target.path / vm)
            shutil.copytree(old, target.path / vm)

    def clone(self, target: Target) -> None:
        twin = target.clone(self.root / self.name("twin"))
        self.targets.insert(0, twin)

    def copy(self, target: Target, *, compares: bool = False) -> upload.Result | None:
        forgets = self.random.random() < 0.05
        if forgets and (target.path / OWN).exists():
            self.deleted |= self.reported - own_backups(target)
        compares, was_compared = compares or self.random.random() < 0.2, self.is_compared
        self.is_compared |= compares
        try:
            result = target.copy(compares=compares, forgets=forgets)
        except (Fault, OSError, Killed):
            self.is_compared &= was_compared
            return None
        self.reported |= reported(result)
        return result

    def copy_amid_a_fault(self, target: Target) -> None:
        def lose_manifest(step: str) -> None:
            if step.endswith(f"put {MANIFEST}") and self.random.random() < 0.6:
                if self.bucket.is_versioned and not step.startswith("after"):
                    self.late.append((target.path / NEXT).read_bytes())
                raise Fault("unavailable", "the server does not answer")

        def watch(_step: str) -> None:
            self.bucket.on_step = lambda step: self.check() if "after" in step else None

        def aim(_step: str) -> None:
            self.bucket.on_step = lose_manifest

        faults = [(kill, 50), (kill, 50), (lambda _: target.unmount(), 50), (watch, 9), (aim, 1)]
        if self.bucket.is_versioned:
            faults += [(lambda _: self.intrude(target), 40), (lambda _: self.deliver_late(), 40)]
        target.busy = {vm for vm in (*VMS, OWN) if self.random.random() < 0.1}
        with (
            mock.patch.object(upload, "ROUND_BYTES", self.random.choice([1, 10**6, 10**6])),
            self.fault_at_a_step(*self.random.choice(faults)),
        ):
            self.copy(target)
        target.busy = set()
        target.mount()

    def copy_unmounted(self, target: Target) -> None:
        target.unmount()
        with self.unchanged("unmounted_target_changes_nothing"):
            self.copy(target)
        target.mount()

    def recovered(self) -> Target:
        """Recover the newest point at another vault, after an attempt with an older one."""
        to, earlier_s = self.root / self.name("site"), self.bucket.now_s - 40
        with self.fault_at_a_step(kill, 60), contextlib.suppress(Killed, Fault):
            model.recover(self.bucket, to, earlier_s)
        if (to / OWN).exists():
            shutil.rmtree(to)
        if lost := self.reported - self.deleted - model.recover(self.bucket, to):
            raise Broken(f"bucket_returns_what_is_off_site: a second attempt lacks {sorted(lost)}")
        return Target(to, self.bucket, self.name("vault"))

    def drill(self, _target: Target) -> None:
        if self.reported:
            with self.unchanged("drill_changes_nothing"):
                drill = self.recovered()
                drill.back_up(VMS[0], self.name("drill"))
                self.copy(drill)

    def lose_site(self, _target: Target) -> None:
        """The replaced vault may still run."""
        if self.reported:
            self.targets.append(self.recovered())
            if not self.take_over(self.targets[-1]):
                raise Broken("copy_goes_on: the recovered target is refused")

    def take_over(self, target: Target) -> bool:
        for other in self.targets:
            with contextlib.suppress(Fault):
                target.claim(other.me["vault"])
                return True
        return False

    def deliver_late(self, _target: Target | None = None) -> None:
        if self.late:
            self.bucket.put(MANIFEST, self.late.pop(0))
            self.is_compared = False

    def intrude(self, _target: Target) -> None:
        """Delete, overwrite or replay objects with the vault's key."""
        if self.before_intrusion is None:
            self.before_intrusion = self.bucket.now_s, self.reported - self.deleted
        self.is_compared = False
        history = self.bucket.history
        latest = sorted(history, key=lambda key: history[key][-1].at_s)[-3:]
        for key in self.random.choice([latest, latest, [MANIFEST], sorted(history)]):
            old = self.random.choice([it.data for it in history.get(key, []) if it.data] or [b"?"])
            noise = self.random.randbytes(len(old))
            self.bucket.put(key, self.random.choice([None, old, old, old[:-9], noise, noise]))

    def let_versions_expire(self, target: Target) -> None:
        """A month passes, unless the vault has reported that backups are no longer off-site."""
        if not self.is_compared:
            self.copy(target, compares=True)
        result = self.copy(target)
        if (
            result is None
            or not self.is_compared
            or self.reported - self.deleted - reported(result)
        ):
            return
        if any("missing or replaced" in problem for problem in result["problems"]):
            return
        self.check_time_before_intrusion()
        self.bucket.sleep(31 * DAY_S)
        self.bucket.expire(30 * DAY_S)
        self.late.clear()
        self.check()

    def check_time_before_intrusion(self) -> None:
        if self.before_intrusion is not None:
            self.expect("earlier_time_returns_its_state", *self.before_intrusion)
            self.before_intrusion = None

    def settle(self) -> None:
        """Some target continues the copy, and what it does not copy is a problem."""
        for target in reversed(self.targets):
            if self.take_over(target) and (result := self.copy(target, compares=True)):
                waiting = own_backups(target) - reported(result)
                if waiting and not result["problems"]:
                    raise Broken(f"copy_goes_on: {sorted(waiting)} wait")
                self.check()
                return
        raise Broken("copy_goes_on: each target is refused")

    def intrude_with_the_passphrase(self) -> None:
        self.check_time_before_intrusion()
        self.before_intrusion = self.bucket.now_s, self.reported - self.deleted
        head = {"id": "x", "copy": "x", "sequence": 10**9, "after_s": 0, "at_s": 0}
        for key in sorted(self.bucket.history):
            self.bucket.remove(key)
        self.bucket.put(MANIFEST, seal().manifest(head, {}))
        self.check_time_before_intrusion()


def own_backups(target: Target) -> set[str]:
    """What a recovery has set aside is no part of the target."""
    return model.backups_in(target.path) - model.backups_in(target.path / model.download.SUPERSEDED)


def kill(step: str) -> None:
    raise Killed(step)


def play(seed: int) -> None:
    """Raises Broken."""
    with contextlib.ExitStack() as stack:
        stack.enter_context(mock.patch.object(tempfile, "tempdir", IN_MEMORY))
        root = stack.enter_context(tempfile.TemporaryDirectory(prefix="bucket-storm-"))
        storm, ids = Storm(seed, Path(root)), random.Random(seed)
        # Manifests' ids break ties, so a seed plays the same only with the same ones.
        stack.enter_context(mock.patch("secrets.token_hex", lambda size: ids.randbytes(size).hex()))

        def stepping(name: str, call: Callable[..., None]) -> Callable[..., None]:
            def step(*arguments: object) -> None:
                storm.on_file(name)
                call(*arguments)

            return step

        # No machine loses power here, so a flush is only a moment for a fault.
        for name in ("fsync", "rename", "replace", "link"):
            call = (lambda _: None) if name == "fsync" else getattr(os, name)
            stack.enter_context(mock.patch.object(os, name, stepping(name, call)))
        storm.run()


if __name__ == "__main__":
    broken = 0
    for number in range(int(sys.argv[1])):
        try:
            play(number)
        except Broken as error:
            broken += 1
            sys.stdout.write(f"seed {number}: {error}\n")
            sys.stdout.flush()
    sys.exit(broken > 0)
