"""Tests that each device in libvirt's schema either can migrate or ties its domain to the node."""

from __future__ import annotations

from pathlib import Path

import pytest
from lxml import etree

from agent.libvirt.xml.foreign import NodeResources, describe_xml

pytestmark = pytest.mark.libvirt

SCHEMA = Path("/usr/share/libvirt/schemas/domaincommon.rng")
RNG = "{http://relaxng.org/ns/structure/1.0}"
DOMAIN = """
<domain type='kvm'><name>a</name><memory unit='KiB'>65536</memory><vcpu>1</vcpu>
<os><type>hvm</type></os>{}<devices>{}</devices></domain>
"""
NO_PARTS = NodeResources(pools={}, volumes={}, networks={}, artefacts={})
KINDS = ("none", "pty", "mouse", "spicevmc")
# Each was checked: it means the same on every node. New devices of the schema are left out.
FREE_DEVICES = {
    *("audio", "controller", "hub", "input", "iommu", "memballoon", "panic"),
    *("redirdev", "sound", "video", "watchdog"),
    # They end in a terminal that libvirt makes, or in nothing.
    *("channel", "console", "parallel", "serial"),
}
FREE_SETTINGS = {"clock", "cpu", "defaultiothread", "features", "iothreadids", "metadata", "pm"}
FREE_SETTINGS |= {"seclabel", "vcpus"}


def is_free(device: str) -> bool:
    """Return whether a device is of a kind that does not tie a domain to its node."""
    devices = (f"<{device} type='{kind}'/>" for kind in KINDS)
    return any(not describe_xml(DOMAIN.format("", each), NO_PARTS).ties for each in devices)


def is_free_setting(name: str) -> bool:
    return not describe_xml(DOMAIN.format(f"<{name} mode='x'/>", ""), NO_PARTS).ties


@pytest.fixture(scope="module")
def names() -> set[str]:
    """Return the names of all elements that a domain may have anywhere."""
    schema = etree.parse(str(SCHEMA))
    return {str(name) for each in schema.iter(f"{RNG}element") if (name := each.get("name"))}


def test_only_devices_that_were_looked_at_are_free(names: set[str]) -> None:
    assert "hostdev" in names
    assert {name for name in names if is_free(name)} <= FREE_DEVICES


def test_only_settings_that_were_looked_at_are_free(names: set[str]) -> None:
    assert "numatune" in names
    assert {name for name in names if is_free_setting(name)} <= FREE_SETTINGS
