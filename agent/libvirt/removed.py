"""Skips the objects that are removed between libvirt's list and the calls that read them."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager

import libvirt

DOMAIN, NETWORK = libvirt.VIR_ERR_NO_DOMAIN, libvirt.VIR_ERR_NO_NETWORK
POOL, VOLUME = libvirt.VIR_ERR_NO_STORAGE_POOL, libvirt.VIR_ERR_NO_STORAGE_VOL


@contextmanager
def unless_removed(code: int) -> Iterator[None]:
    """Leave the block if another node, VM or tool has removed its object of the given kind."""
    try:
        yield
    except libvirt.libvirtError as error:
        # A volume's file may also go between libvirt's lstat and open.
        is_late = code == VOLUME and is_file_error(error, errno.ENOENT)
        if error.get_error_code() != code and not is_late:
            raise


def is_file_error(error: libvirt.libvirtError, number: int) -> bool:
    """Return whether a system call of libvirt's storage driver has failed with an error number."""
    found = error.get_error_code(), error.get_error_domain(), error.get_int1()
    return found == (libvirt.VIR_ERR_SYSTEM_ERROR, libvirt.VIR_FROM_STORAGE, number)
