"""Adds a simulated Proxmox VE host and a vCenter, and an import that is not yet started."""

from __future__ import annotations

from controlplane.features.backups.simulated_sources import PASSWORD
from standalone.demo.builder import Builder, Step
from standalone.simulated_source import SOURCE_URL, VCENTER_URL


async def _copy(builder: Builder) -> None:
    probed = await builder.post("/import-sources/actions/probe", url=SOURCE_URL)
    await builder.post(
        "/import-sources",
        name="pve1",
        url=SOURCE_URL,
        host_key=probed["host_key"],
        networks={"vmbr0": "office"},
    )
    await builder.post("/imports", source="pve1", vm="orders")
    probed = await builder.post("/import-sources/actions/probe", url=VCENTER_URL)
    login = {"url": VCENTER_URL, "host_key": probed["host_key"], "password": PASSWORD}
    await builder.post("/import-sources", name="vc1", networks={"VM Network": "office"}, **login)


STEPS = (Step(0.015, _copy),)
