"""Plants bugs in the copy of a target. Each names the invariant that must find it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from tests.worlds.vault.copied_target import Target
from vault.bucket import download, ownership, upload
from vault.bucket.manifest import sha256_of
from vault.bucket.upload import Round
from vault.engine.faults import Fault

Patch = AbstractContextManager[object]
LOSS = "bucket_returns_what_is_off_site"


def manifest_before_the_data() -> Patch:
    send = Round._send

    def publish_and_send(self: Any, progress: Any) -> None:
        if self._staged:
            for key, file in self._staged.items():
                file["sha256"] = sha256_of(self._staging / key)
            self._publish(self._check().last)
        send(self, progress)

    return mock.patch.object(Round, "_send", publish_and_send)


def sync_from_an_empty_mount_point() -> Patch:
    """The round deletes what the directory lacks, as ``rclone sync`` does."""
    run = Round.run

    def sync(self: Any, *arguments: Any) -> upload.Result:
        if not self._source.repositories():
            self._bucket.delete([it.key for it in self._bucket.objects() if "/" in it.key])
        return run(self, *arguments)

    return mock.patch.object(Round, "run", sync)


def drill_uploads() -> Patch:
    return mock.patch.object(ownership, "check_owner", return_value=True)


def vanished_counts_as_deleted() -> Patch:
    return mock.patch.object(Target, "was_deleted", return_value=True)


def last_stored_manifest_is_the_newest() -> Patch:
    return mock.patch.object(download, "ranked", list)


def earlier_time_is_ignored() -> Patch:
    points = download.points
    return mock.patch.object(download, "points", lambda bucket, seal, _: points(bucket, seal))


def older_target_uploads() -> Patch:
    standing = ownership.standing

    def blind(*arguments: Any) -> ownership.Standing:
        try:
            return standing(*arguments)
        except Fault:
            with mock.patch.object(ownership, "ranked", return_value=[]):
                return standing(*arguments)

    return mock.patch.object(ownership, "standing", blind)


def objects_are_never_compared() -> Patch:
    return mock.patch.object(Round, "_compare", return_value=set())


BUGS: dict[Callable[[], Patch], str] = {
    manifest_before_the_data: LOSS,
    sync_from_an_empty_mount_point: "unmounted_target_changes_nothing",
    drill_uploads: "drill_changes_nothing",
    vanished_counts_as_deleted: LOSS,
    last_stored_manifest_is_the_newest: LOSS,
    earlier_time_is_ignored: "earlier_time_returns_its_state",
    older_target_uploads: LOSS,
    objects_are_never_compared: LOSS,
}
