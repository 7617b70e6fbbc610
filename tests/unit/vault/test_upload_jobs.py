"""An upload lasts only while somebody polls it."""

from __future__ import annotations

from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import Mock

from shared.messages.vault import UploadDisks
from shared.parts.cloud_instance import Account
from vault.jobs import Jobs


def test_progress_does_not_keep_an_unpolled_upload(tmp_path) -> None:
    engine, clock, reports = Mock(result=Future()), SimpleNamespace(boottime_s=lambda: now_s), []

    def start(_order, report):
        reports.append(report)
        report({"event": "progress", "done": 0, "total": 9})
        return engine

    account = Account(url="aws://eu-west-1", region="eu-west-1", key="secret")
    request = UploadDisks(target="t", vm="v", backup="b", work="w", account=account, artifacts={})
    jobs = Jobs(SimpleNamespace(start=start), tmp_path, clock, lambda *_: {})
    for now_s in (0, 500):  # noqa: B007 - the clock reads it
        jobs.poll("w", request)
    for now_s, is_ended in ((1099, False), (1101, True)):  # noqa: B007
        reports[0]({"event": "progress", "done": 1})
        jobs.clean_up()
        assert (engine.kill.called, not jobs.read_now("t", "v")) == (is_ended, is_ended)
    assert list(tmp_path.iterdir()) == []
