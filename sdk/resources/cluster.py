"""Defines the methods of ``client.cluster``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from .. import inputs
from ..calls import Resource, WriteOptions
from ..views.certificate import CertificateView
from ..views.cluster import (
    ClusterShutdownPlan,
    ClusterStartPlan,
    ClusterView,
    RestoreReview,
    SettingsView,
)
from ..views.resource import VolumeView
from ..views.vm_recovery import RecoveryView, UnrecordedFiles


class ClusterResource(Resource):
    def get(self) -> ClusterView:
        """Get the cluster: leader, replicas, store members, counts.

        ``GET /api/v1/cluster``
        """
        return self._calls.send("GET", "/api/v1/cluster").decode(ClusterView)

    def get_settings(self) -> SettingsView:
        """Get the cluster's settings: the CPU model of guests, and the nodes that lack it.

        ``GET /api/v1/cluster/settings``
        """
        return self._calls.send("GET", "/api/v1/cluster/settings").decode(SettingsView)

    def update_settings(
        self,
        *,
        cpu_model: str | UnsetType = UNSET,
        cpu_groups: Sequence[inputs.CpuGroup] | UnsetType = UNSET,
        node_loss: inputs.NodeLossPatch | UnsetType | None = UNSET,
        scheduler: inputs.PlacementLimitsPatch | UnsetType | None = UNSET,
        migrations: inputs.MigrationSlotsPatch | UnsetType | None = UNSET,
        audit: inputs.AuditPatch | UnsetType | None = UNSET,
        backups: inputs.BackupSlotsPatch | UnsetType | None = UNSET,
        requests: inputs.RequestLimitsPatch | UnsetType | None = UNSET,
        sign_on: inputs.SignOnPatch | UnsetType | None = UNSET,
        proxy: inputs.ProxyPatch | UnsetType | None = UNSET,
        rebalance: inputs.RebalancePatch | UnsetType | None = UNSET,
        ledger: inputs.LedgerPatch | UnsetType | None = UNSET,
        forecast: inputs.ForecastPatch | UnsetType | None = UNSET,
        webhooks: inputs.WebhookSettingsPatch | UnsetType | None = UNSET,
        event_rules: inputs.EventRuleSettingsPatch | UnsetType | None = UNSET,
        deleted_vms: inputs.DeletedVmPatch | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> SettingsView:
        """Change the cluster's settings; running guests are not affected.

        Changes to the cluster's settings; null restores a default. ``cpu_model``: the CPU of
        guests at their next start; ``auto`` takes the best model that all nodes currently
        support. ``cpu_groups``: other models on nodes with certain labels; the first match
        applies. The other parts apply immediately, on all replicas.

        ``PATCH /api/v1/cluster/settings``
        """
        return self._calls.send(
            "PATCH",
            "/api/v1/cluster/settings",
            None,
            {
                "cpu_model": cpu_model,
                "cpu_groups": cpu_groups,
                "node_loss": node_loss,
                "scheduler": scheduler,
                "migrations": migrations,
                "audit": audit,
                "backups": backups,
                "requests": requests,
                "sign_on": sign_on,
                "proxy": proxy,
                "rebalance": rebalance,
                "ledger": ledger,
                "forecast": forecast,
                "webhooks": webhooks,
                "event_rules": event_rules,
                "deleted_vms": deleted_vms,
            },
            **options,
        ).decode(SettingsView)

    def download_backup(self) -> Iterator[bytes]:
        """Download a backup of the control plane (for novacron cluster restore).

        ``GET /api/v1/cluster/backup``
        """
        return self._calls.download("/api/v1/cluster/backup", {}, "application/octet-stream")

    def get_restore_review(self) -> RestoreReview:
        """List what automation will stop or delete once the last restore is confirmed.

        ``GET /api/v1/cluster/restore-review``
        """
        return self._calls.send("GET", "/api/v1/cluster/restore-review").decode(RestoreReview)

    def get_restore_review_files(self, *, node: str | None = None) -> UnrecordedFiles:
        """List the files that nodes retain although the restored records lack them.

        ``node``: only the pools of this node.

        ``GET /api/v1/cluster/restore-review/files``
        """
        return self._calls.send(
            "GET", "/api/v1/cluster/restore-review/files", {"node": node}
        ).decode(UnrecordedFiles)

    def recover_volume(
        self,
        *,
        id: str,
        name: str,
        node: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> VolumeView:
        """Recover a volume that is newer than the restored backup, from its files.

        ``name`` is for a volume without a record, which goes to the request's tenant. ``node``
        has the files; it is needed only if several nodes have some, or in a large cluster.

        ``POST /api/v1/cluster/actions/recover-volume``
        """
        return self._calls.send(
            "POST",
            "/api/v1/cluster/actions/recover-volume",
            None,
            {"id": id, "name": name, "node": node},
            **options,
        ).decode(VolumeView)

    def confirm_restore(
        self, *, epoch: int | UnsetType | None = UNSET, **options: Unpack[WriteOptions]
    ) -> RestoreReview:
        """Confirm the last restore: let automation stop and delete again.

        ``epoch`` is that of the review; if given, no later restore is confirmed by mistake.

        ``POST /api/v1/cluster/actions/confirm-restore``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/confirm-restore", None, {"epoch": epoch}, **options
        ).decode(RestoreReview)

    def finalize_upgrade(self, **options: Unpack[WriteOptions]) -> ClusterView:
        """Finish an upgrade: enable this release's new features.

        ``POST /api/v1/cluster/actions/finalize-upgrade``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/finalize-upgrade", None, {}, **options
        ).decode(ClusterView)

    def plan_finalize_upgrade(self) -> ClusterView:
        """Return what ``finalize_upgrade`` would do, and change nothing.

        ``POST /api/v1/cluster/actions/finalize-upgrade``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/finalize-upgrade", {"dry_run": True}, {}
        ).decode(ClusterView)

    def recover_vms(
        self, *, vms: Sequence[str] | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> RecoveryView:
        """Recover the VMs that are newer than the restored backup, from their nodes.

        ``vms`` are names or ids of VMs without a record; by default all of them.

        ``POST /api/v1/cluster/actions/recover-vms``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/recover-vms", None, {"vms": vms}, **options
        ).decode(RecoveryView)

    def plan_recover_vms(self, *, vms: Sequence[str] | UnsetType = UNSET) -> RecoveryView:
        """Return what ``recover_vms`` would do, and change nothing.

        ``vms`` are names or ids of VMs without a record; by default all of them.

        ``POST /api/v1/cluster/actions/recover-vms``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/recover-vms", {"dry_run": True}, {"vms": vms}
        ).decode(RecoveryView)

    def step_down(self, **options: Unpack[WriteOptions]) -> ClusterView:
        """Make the leader step down for another replica.

        ``POST /api/v1/cluster/actions/step-down``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/step-down", None, {}, **options
        ).decode(ClusterView)

    def repair_store(self, **options: Unpack[WriteOptions]) -> ClusterView:
        """Free space in etcd: compact, defragment, clear its alarm.

        ``POST /api/v1/cluster/actions/repair-store``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/repair-store", None, {}, **options
        ).decode(ClusterView)

    def get_certificate(self) -> CertificateView:
        """Get the certificate of the public URL.

        ``GET /api/v1/cluster/certificate``
        """
        return self._calls.send("GET", "/api/v1/cluster/certificate").decode(CertificateView)

    def set_certificate(
        self,
        *,
        certificate: str | UnsetType = UNSET,
        key: str | UnsetType = UNSET,
        acme: inputs.AcmeRequest | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> CertificateView:
        """Upload a certificate for the public URL, or have one ordered by ACME.

        Either ``certificate`` with its intermediates and ``key``, both as PEM, or ``acme``.

        ``PUT /api/v1/cluster/certificate``
        """
        return self._calls.send(
            "PUT",
            "/api/v1/cluster/certificate",
            None,
            {"certificate": certificate, "key": key, "acme": acme},
            **options,
        ).decode(CertificateView)

    def delete_certificate(self, **options: Unpack[WriteOptions]) -> CertificateView:
        """Remove the public certificate and its ACME account.

        ``DELETE /api/v1/cluster/certificate``
        """
        return self._calls.send("DELETE", "/api/v1/cluster/certificate", **options).decode(
            CertificateView
        )

    def renew_certificate(self, **options: Unpack[WriteOptions]) -> CertificateView:
        """Renew the ACME certificate now.

        ``POST /api/v1/cluster/certificate/actions/renew``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/certificate/actions/renew", None, {}, **options
        ).decode(CertificateView)

    def shutdown(
        self, *, deadline_s: int | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> ClusterView:
        """Disarm all watchdogs, suspend HA, and shut all guests down in reverse start order.

        Guests and jobs that still run after ``deadline_s`` are powered off.

        ``POST /api/v1/cluster/actions/shutdown``
        """
        return self._calls.send(
            "POST", "/api/v1/cluster/actions/shutdown", None, {"deadline_s": deadline_s}, **options
        ).decode(ClusterView)

    def plan_shutdown(self, *, deadline_s: int | UnsetType = UNSET) -> ClusterShutdownPlan:
        """Return what ``shutdown`` would do, and change nothing.

        Guests and jobs that still run after ``deadline_s`` are powered off.

        ``POST /api/v1/cluster/actions/shutdown``
        """
        return self._calls.send(
            "POST",
            "/api/v1/cluster/actions/shutdown",
            {"dry_run": True},
            {"deadline_s": deadline_s},
        ).decode(ClusterShutdownPlan)

    def start(
        self, *, wait_for_nodes_s: int | UnsetType = UNSET, **options: Unpack[WriteOptions]
    ) -> ClusterView:
        """End the cluster's shutdown: start the VMs that ran, and resume HA.

        VMs start once all nodes are connected, or after ``wait_for_nodes_s`` without them.

        ``POST /api/v1/cluster/actions/start``
        """
        return self._calls.send(
            "POST",
            "/api/v1/cluster/actions/start",
            None,
            {"wait_for_nodes_s": wait_for_nodes_s},
            **options,
        ).decode(ClusterView)

    def plan_start(self, *, wait_for_nodes_s: int | UnsetType = UNSET) -> ClusterStartPlan:
        """Return what ``start`` would do, and change nothing.

        VMs start once all nodes are connected, or after ``wait_for_nodes_s`` without them.

        ``POST /api/v1/cluster/actions/start``
        """
        return self._calls.send(
            "POST",
            "/api/v1/cluster/actions/start",
            {"dry_run": True},
            {"wait_for_nodes_s": wait_for_nodes_s},
        ).decode(ClusterStartPlan)
