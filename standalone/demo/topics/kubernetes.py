"""Adds the node VM of a Kubernetes cluster ``lab``, with the security group for its Services."""

from __future__ import annotations

from standalone.demo.builder import Builder, Step


async def _create(builder: Builder) -> None:
    group = "kubernetes-lab"
    await builder.post("/security-groups", name=group, description="Node ports of Services")
    await builder.post(
        "/vms",
        name="lab-node-1",
        template="tiny",
        labels={"kubernetes": "lab"},
        spec={"nics": [{"network": "staging", "groups": ["default", group]}]},
    )


STEPS = (Step(2, _create),)
