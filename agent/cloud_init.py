"""Builds the NoCloud seed that cloud-init reads at a guest's first boot: a small file system.

Pure. Its files are those of cloud-init's data source NoCloud (docs.cloud-init.io), in JSON, which
is YAML as well. The instance id is the VM's id, so that cloud-init's once-only steps run once,
whatever node the guest boots on.
"""

from __future__ import annotations

import io
import ipaddress
from typing import Any

import msgspec

from shared.parts.attachments import Port
from shared.records.cloud_init import Seed

# cloud-init finds the seed by this file-system label.
_LABEL = "cidata"


def seed_image(seed: Seed, vm_id: str, ports: tuple[Port, ...]) -> bytes:
    """Return an ISO 9660 image of about 70 KiB."""
    meta = {"instance-id": vm_id, "local-hostname": seed.hostname, "public-keys": seed.ssh_keys}
    files = {
        "meta-data": _json(meta),
        "user-data": seed.user_data.encode() or b"#cloud-config\n{}\n",
        "network-config": seed.network_config.encode() or _json(network_config(ports)),
    }
    if seed.vendor_data:
        files["vendor-data"] = seed.vendor_data.encode()
    return _iso(files)


def network_config(ports: tuple[Port, ...]) -> dict[str, Any]:
    """Return the settings of a guest's NICs, by their MACs (network config version 2)."""
    return {
        "version": 2,
        "ethernets": {f"nic{index}": _ethernet(port) for index, port in enumerate(ports)},
    }


def _ethernet(port: Port) -> dict[str, Any]:
    found: dict[str, Any] = {"match": {"macaddress": port.mac}}
    if port.ovn is not None:
        # Only a virtio card tells the guest its MTU.
        found["mtu"] = port.ovn.mtu
    if port.trunk is not None:
        # No untagged request is answered, and the guest would wait for one at each boot.
        return found | {"dhcp4": False, "dhcp6": False}
    if port.address is None:
        # A guest that asks for IPv6 where nothing answers waits for minutes at each boot, and with
        # NetworkManager has no IPv4 either. It receives router advertisements without asking.
        return found | {"dhcp4": True, "dhcp6": port.dhcp6}
    found |= {"dhcp4": False, "dhcp6": False, "addresses": [port.address]}
    if port.gateway is not None and ipaddress.ip_address(port.gateway).version == 6:
        # cloud-init before 23.1 turns a route to ::/0 into ::/64, except with netplan.
        found["gateway6"] = port.gateway
    elif port.gateway is not None:
        found["routes"] = [{"to": "0.0.0.0/0", "via": port.gateway}]
    if port.dns:
        found["nameservers"] = {"addresses": port.dns}
    return found


def _json(document: dict[str, Any]) -> bytes:
    return msgspec.json.encode(document) + b"\n"


def _iso(files: dict[str, bytes]) -> bytes:
    import pycdlib  # more than a megabyte, which only new VMs need

    image = pycdlib.PyCdlib()
    image.new(interchange_level=3, vol_ident=_LABEL, joliet=3, rock_ridge="1.09")
    for number, (name, content) in enumerate(files.items()):
        image.add_fp(
            io.BytesIO(content),
            len(content),
            f"/F{number}.;1",
            rr_name=name,
            joliet_path=f"/{name}",
        )
    written = io.BytesIO()
    image.write_fp(written)
    image.close()
    return written.getvalue()
