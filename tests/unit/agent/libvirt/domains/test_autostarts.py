"""Tests that libvirt starts no VM with its node."""

from __future__ import annotations

import libvirt

from agent.libvirt.domains.autostarts import turn_off
from agent.libvirt.domains.lifecycle import write_metadata


def test_libvirt_starts_domains_of_others_alone() -> None:
    connection = libvirt.open("test:///default")  # libvirt's own mock, in this process
    ours = connection.lookupByName("test")
    theirs, adopted = (
        connection.defineXML(
            f"<domain type='test'><name>{name}</name><memory>1024</memory>"
            "<os><type>hvm</type></os></domain>"
        )
        for name in ("pet", "adopted")
    )
    ours.destroy()
    write_metadata(ours, {"id": "test", "generation": "1"})
    write_metadata(adopted, {"id": "vm-1", "generation": "1"})
    for domain in (ours, theirs, adopted):
        domain.setAutostart(1)
    assert turn_off(connection) == ("test",)
    assert (ours.autostart(), theirs.autostart(), adopted.autostart()) == (0, 1, 1)
    assert turn_off(connection) == ()
