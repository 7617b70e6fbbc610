"""Defines the methods of ``client.ssh_keys``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from typing import Unpack

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import SshKeyView


class SshKeysResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[SshKeyView, ...]:
        """List SSH keys, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/ssh-keys``
        """
        return self._calls.collect(SshKeyView, "/api/v1/ssh-keys", {}, limit)

    def get(self, ssh_key: str) -> SshKeyView:
        """Get one SSH key by id or name.

        ``GET /api/v1/ssh-keys/{ssh_key}``
        """
        return self._calls.send("GET", f"/api/v1/ssh-keys/{segment(ssh_key)}").decode(SshKeyView)

    def delete(self, ssh_key: str, **options: Unpack[WriteOptions]) -> SshKeyView:
        """Delete an SSH key; guests that already have it keep it.

        ``DELETE /api/v1/ssh-keys/{ssh_key}``
        """
        return self._calls.send("DELETE", f"/api/v1/ssh-keys/{segment(ssh_key)}", **options).decode(
            SshKeyView
        )

    def plan_delete(self, ssh_key: str) -> SshKeyView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/ssh-keys/{ssh_key}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/ssh-keys/{segment(ssh_key)}", {"dry_run": True}
        ).decode(SshKeyView)

    def create(self, *, name: str, public_key: str, **options: Unpack[WriteOptions]) -> SshKeyView:
        """Add a public key that new VMs can refer to by name.

        ``public_key``: a line as in ``authorized_keys``: type, key, and optionally a comment.

        ``POST /api/v1/ssh-keys``
        """
        return self._calls.send(
            "POST", "/api/v1/ssh-keys", None, {"name": name, "public_key": public_key}, **options
        ).decode(SshKeyView)

    def plan_create(self, *, name: str, public_key: str, replaces: str | None = None) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        ``public_key``: a line as in ``authorized_keys``: type, key, and optionally a comment.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/ssh-keys``
        """
        return self._calls.send(
            "POST",
            "/api/v1/ssh-keys",
            {"replaces": replaces, "dry_run": True},
            {"name": name, "public_key": public_key},
        ).decode(PlanView)
