"""Lists of libvirt's objects, of which one is removed before it is read."""

from __future__ import annotations

import errno
from unittest.mock import Mock

import libvirt
import pytest

from agent.libvirt.node.devices import _holders
from agent.libvirt.node.networks import _released_on
from agent.libvirt.node.subnets import read_networks
from agent.libvirt.removed import DOMAIN, NETWORK, POOL, VOLUME
from agent.libvirt.storage import volumes
from agent.libvirt.storage.layers import list_pools
from agent.libvirt.storage.temporary_pools import TPM_POOL, UEFI_POOL

SYSTEM = libvirt.VIR_ERR_SYSTEM_ERROR


def error_of(code, number=0, origin=libvirt.VIR_FROM_STORAGE):
    error = libvirt.libvirtError("")
    error.err = (code, origin, "", 0, "", "", "", number, 0)
    return error


def listed(name, error=None):
    found = Mock(**{"name.return_value": name, "XMLDesc.return_value": "<any/>"})
    found.XMLDesc.side_effect = found.isActive.side_effect = error
    found.connect().getLibVersion.return_value = 9_000_000
    found.metadata.side_effect = error_of(libvirt.VIR_ERR_NO_DOMAIN_METADATA)
    return found


@pytest.mark.parametrize(
    ("read", "code", "expected"),
    [
        (lambda c: list(list_pools(c)), POOL, ["stays"]),
        (lambda c: [network.name() for network, *_ in read_networks(c)], NETWORK, ["stays"]),
        (lambda c: _holders(c, "new", None, {}).running, DOMAIN, {}),
        (lambda c: _released_on(c, "lan", "br0"), DOMAIN, ""),
    ],
)
def test_only_a_removal_is_skipped(read, code, expected):
    def connection(error):
        found = Mock(return_value=[listed("goes", error), listed("stays")])
        return Mock(listAllStoragePools=found, listAllNetworks=found, listAllDomains=found)

    assert read(connection(error_of(code))) == expected
    with pytest.raises(libvirt.libvirtError):
        read(connection(error_of(SYSTEM, errno.ENOENT)))


def test_temporary_pools_are_not_listed():
    pools = [listed(name) for name in (UEFI_POOL, f"{TPM_POOL}1", "novacron-images")]
    assert list(list_pools(Mock(listAllStoragePools=lambda _: pools))) == ["novacron-images"]


@pytest.mark.parametrize(
    ("errors", "is_deleted"),
    [
        ([(VOLUME,)], True),
        ([(SYSTEM, errno.ENOENT)], True),
        ([(SYSTEM, errno.ESTALE), (VOLUME,)], True),
        ([(SYSTEM, errno.ESTALE), (SYSTEM, errno.ESTALE)], False),
        ([(SYSTEM, errno.EACCES)], False),
        ([(SYSTEM, errno.ENOENT, libvirt.VIR_FROM_RPC)], False),
    ],
)
def test_only_a_missing_file_counts_as_deleted(errors, is_deleted):
    volume = listed("a", [error_of(*error) for error in errors])
    if is_deleted:
        assert volumes.described(volume) is None
    else:
        with pytest.raises(libvirt.libvirtError):
            volumes.described(volume)


def test_pool_that_a_stale_file_has_stopped_is_started_again():
    pool = Mock(**{"refresh.side_effect": error_of(SYSTEM, errno.ESTALE)})
    pool.isActive.return_value = False
    volumes.refresh(pool)
    pool.create.assert_called_once()
