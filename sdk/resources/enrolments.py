"""Defines the methods of ``client.enrolments``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import UNSET, UnsetType

from ..calls import Resource
from ..views.enrolment import EnrolmentView


class EnrolmentsResource(Resource):
    def create(
        self,
        *,
        token: str,
        name: str,
        address: str,
        agent_request: str,
        qemu_request: str,
        boot_id: str | UnsetType = UNSET,
        generations: Mapping[str, int] | UnsetType = UNSET,
    ) -> EnrolmentView:
        """Join as a node, with a join token.

        A node's request to join: its join token, name and address, and requests for its
        certificates. A machine that joins again shows that it is the same one, by its kernel's
        `boot_id` or by the `generations` that its agent has used, by the ids of VMs.

        ``POST /api/v1/enrolments``
        """
        return self._calls.send(
            "POST",
            "/api/v1/enrolments",
            None,
            {
                "token": token,
                "name": name,
                "address": address,
                "agent_request": agent_request,
                "qemu_request": qemu_request,
                "boot_id": boot_id,
                "generations": generations,
            },
        ).decode(EnrolmentView)
