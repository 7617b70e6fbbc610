"""One round trip at a real provider, which costs money: ``./dev test --account FILE``."""

from __future__ import annotations

import msgspec
import pytest

from tests.lab.guests.debian_image import ensure_debian_image
from tests.lab.scenarios.cloud_cell import WEB, AccountFile, cloud_cell
from tests.system.cloud_moves.round_trip import round_trip

pytestmark = [pytest.mark.lab, pytest.mark.account]


def test_debian_boots_at_the_provider_and_comes_home(request):
    path = request.config.getoption("account")
    account = msgspec.toml.decode(path.read_bytes(), type=AccountFile)
    key_file = str(path.parent / account.key_file)
    with cloud_cell(msgspec.structs.replace(account, key_file=key_file)) as cell:
        assert cell.resources() == [], "the account must be empty"
        guest = cell.create_from(ensure_debian_image(), memory_mib=512, size_gib=2)
        guest.run("head -c 20000000 /dev/urandom >/srv/data; sync")

        def at_cloud(instance_id, said):
            assert "login:" in cell.novacron("vm", "logs", WEB), said

        round_trip(cell, "sha256sum /srv/data", at_cloud)
