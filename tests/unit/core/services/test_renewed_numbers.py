"""Tests which enrolment number a node's renewed certificate gets."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from controlplane.services.node import admission
from shared.records.admission import Admission
from tests.worlds.core.world import BORN


@pytest.mark.parametrize(
    ("recorded", "shown", "issued"),
    [(0, "old", 0), (2, "old/2", 2), pytest.param(0, "old/2", 2, id="a backup of 0.7 is restored")],
)
async def test_the_number_never_falls(monkeypatch, recorded, shown, issued) -> None:
    known = Admission(
        id="n1",
        address="192.0.2.1",
        approved=True,
        created_at=BORN,
        serials=("old", "new"),
        enrolment=recorded,
    )
    context, issuer = Mock(execute=AsyncMock()), Mock()
    context.state.admissions = {"n1": Mock(record=known)}
    issuer.plan.return_value.serial_text = "new"
    monkeypatch.setattr(admission, "issuer_of", lambda _: issuer)

    await admission.renew(context, "n1", shown, Mock())

    assert issuer.issue.call_args.args[2] == issued
