"""The hardware identity has nothing that a disk copy, or another board, has too."""

import libvirt
import pytest

from agent.libvirt.node.identity import firmware_uuid, permanent_mac, permanent_macs, read_identity

UUID = "4c4c4544-0042-3510-8054-b4c04f564433"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (UUID.upper(), UUID),
        ("Not Settable", ""),
        ("00000000-0000-0000-0000-000000000000", ""),
        ("FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF", ""),
        ("03000200-0400-0500-0006-000700080009", ""),
        ("<", ""),
    ],
)
def test_placeholders_are_no_firmware_uuid(text, expected):
    sysinfo = f"<sysinfo type='smbios'><system><entry name='uuid'>{text}</entry></system></sysinfo>"
    assert firmware_uuid(sysinfo) == expected


def test_only_built_in_nics_with_their_own_address_count(tmp_path):
    addresses = {
        "eno1": "00:00:5e:00:53:02",
        "eno2": "00:00:5e:00:53:01",
        "random": "00:00:00:00:00:00",
        "blank": "88:88:88:88:87:88",
        "bond0": "00:00:5e:00:53:03",
        "vf": "00:00:5e:00:53:04",
        "bmc": "00:00:5e:00:53:05",
    }
    for name in (*addresses, "gone"):
        (tmp_path / name / ("" if name == "bond0" else "device")).mkdir(parents=True)
    (tmp_path / "bonding_masters").touch()
    (tmp_path / "vf/device/physfn").mkdir()
    (tmp_path / "bmc/device/subsystem").symlink_to("../../bus/usb")

    def read(name):
        if name not in addresses:
            raise OSError("No such device")
        return addresses[name]

    assert permanent_macs(tmp_path, read) == (addresses["eno2"], addresses["eno1"])


def test_the_kernel_has_no_permanent_address_for_a_virtual_interface():
    assert permanent_mac("lo") == "00:00:00:00:00:00"
    with pytest.raises(OSError, match="No such device"):
        permanent_mac("no-such-nic")


def test_a_lost_connection_is_not_taken_for_a_machine_without_a_uuid():
    class Connection:
        is_alive = True

        def getSysinfo(self):
            raise libvirt.libvirtError("Host SMBIOS information is not available")

        def isAlive(self):
            return self.is_alive

    connection = Connection()
    assert read_identity(connection).firmware_uuid == ""
    connection.is_alive = False
    with pytest.raises(libvirt.libvirtError):
        read_identity(connection)
