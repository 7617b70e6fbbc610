"""Says what happens in a seed of the simulation, and in which seeds."""

from __future__ import annotations

import random

from msgspec import Struct
from msgspec.structs import replace

from controlplane.sessions.agent_sessions import AgentSessionSettings
from controlplane.store.election import ElectionSettings
from controlplane.store.etcd_members import Limits
from tests.sim.cluster import ClusterSettings
from tests.sim.workloads.losses import LossSettings
from tests.sim.workloads.teams import TeamSettings

# Renewals, heartbeats and looks take most of a quiet cluster's work. They come less often than in
# production; what they must outlast is as much longer.
ELECTION = ElectionSettings(
    lease_ttl_s=10, renew_period_s=2.5, suspend_after_s=6.0, follower_look_s=2.5
)
SESSIONS = AgentSessionSettings(heartbeat_period_s=6.0, silence_limit_s=30.0)
STORE = Limits(watch_idle_timeout_s=4.0)
# Often enough for a follower whose watch has left something out to find that before the end.
COMPARISON_PERIOD_S = 120.0

# A prime, so that the seeds with restores meet those of every other workload.
RESTORES_CYCLE = 11


class SimulationSettings(Struct, frozen=True, kw_only=True):
    """The amount of operations, of faults, of nodes that lose power for long, and of teams.

    ``restarts`` VMs are started again while their node cannot do that. ``moves``: there are mostly
    migrations, and half of the faults are theirs. ``crowded``: more VMs stop and start than fit.
    ``clones``, ``disk_moves`` and ``stopped_moves`` come only beside ``backups``, for which guests
    write. So do ``standbys``, and only in the seeds with one of these remainders of 3: they make a
    seed half as long again. So do imports, in one of ``imports_every`` seeds; with 0 in none.
    ``overlays_every`` says the same of overlay networks, and ``rebalances_every`` of rebalancing.
    Seeds with overlay networks also have groups and routers in one of ``routers_every`` seeds.
    One of ``midnights_every`` seeds closes a day of the ledger, while replicas' disks fail.
    In one of ``next_sizes_every``, VMs get next sizes and their guests reboot by themselves.
    One of ``ceph_every`` has a Ceph pool, with VMs from images that get deleted.
    In one of ``copies_every``, copies of nodes boot on spare machines.
    In one of ``reverts_every``, VMs are reverted with a restart.
    In one of ``batches_every``, batches of snapshots and backups are repeated after lost answers.
    In one of ``memory_every``, guests are saved in snapshots with memory, and resumed.
    In one of ``merges_every``, beside ``backups``, snapshots rotate and their merges are disturbed.
    In one of ``undeletes_every``, deleted VMs and volumes are undeleted and purged.
    In one of ``exports_every``, beside ``backups``, VMs are exported, or become images.
    In one of ``files_every``, beside ``backups``, files of backups are listed and downloaded.
    In one of ``live_changes_every``, running guests grow, and their NICs and limits change.
    In one of ``virtual_ips_every``, two tenants compete for virtual IPs.
    In one of ``new_qemu_every``, nodes get a QEMU that migrates over parallel connections.
    In one of ``start_order_every``, VMs have start delays.
    In about ``encryption_share`` of the seeds, beside ``backups``, tenants get keys.
    Without ``markers``, shared pools are not verified, and nodes report each change of free space;
    the seeds of most planted bugs depend on that.
    With ``direct_copies``, most nodes have ``novacron-files.socket``, and copies are interrupted.
    In one of ``migration_network_every`` of those, nodes have a migration network that fails.
    ``webhooks`` get the events, also days after all else has come to rest.
    ``tpms``: guests keep secrets in TPMs; no seed has an upgrade then, and ``backups`` must be off.
    Seeds without an upgrade whose remainder of ``RESTORES_CYCLE`` is in ``restores`` have all that
    acts by itself, and end with restores of the control plane.
    ``first_level``: upgrades begin at this schema level; with 0, as ``workloads/upgrade.py`` says.
    """

    operations: int = 60
    faults: int = 15
    losses: LossSettings = LossSettings()
    teams: TeamSettings = TeamSettings()
    backups: bool = True
    clones: bool = True
    disk_moves: bool = True
    standbys: tuple[int, ...] = (1,)
    imports_every: int = 6
    overlays_every: int = 10
    routers_every: int = 0
    rebalances_every: int = 0
    midnights_every: int = 0
    stopped_moves: bool = True
    restarts: int = 3
    next_sizes_every: int = 0
    ceph_every: int = 0
    copies_every: int = 0
    reverts_every: int = 0
    batches_every: int = 0
    memory_every: int = 0
    merges_every: int = 0
    undeletes_every: int = 0
    exports_every: int = 0
    files_every: int = 0
    live_changes_every: int = 0
    virtual_ips_every: int = 0
    start_order_every: int = 0
    new_qemu_every: int = 0
    encryption_share: float = 0.0
    markers: bool = False
    direct_copies: bool = False
    migration_network_every: int = 0
    webhooks: bool = False
    tpms: bool = False
    restores: tuple[int, ...] = ()
    first_level: int = 0
    moves: bool = False
    crowded: bool = False
    duration_s: float = 600.0

    def before_restores(self) -> SimulationSettings:
        """Return a shorter first part, so that a seed with restores costs about as much as any."""
        return replace(
            self,
            operations=self.operations // 3,
            faults=self.faults // 2,
            restarts=self.restarts // 3,
            losses=replace(self.losses, count=(self.losses.count + 1) // 2),
            duration_s=self.duration_s / 3,
        )


# What a seed has unless a test says otherwise. A quarter of those with rebalancing have an upgrade.
EVERYTHING = SimulationSettings(
    start_order_every=3,
    new_qemu_every=3,
    routers_every=40,
    rebalances_every=26,
    midnights_every=3,
    next_sizes_every=2,
    ceph_every=7,
    copies_every=3,
    reverts_every=5,
    batches_every=7,
    memory_every=23,
    merges_every=5,
    undeletes_every=2,
    exports_every=13,
    files_every=17,
    live_changes_every=4,
    virtual_ips_every=9,
    encryption_share=0.5,
    markers=True,
    direct_copies=True,
    migration_network_every=5,
    restores=(2, 6, 8, 10),
)


def cluster_shape(rng: random.Random, *, backups: bool, ovn: bool, kvm: bool) -> ClusterSettings:
    return ClusterSettings(
        replicas=3,
        members=3,
        nodes=rng.choice((4, 5)),
        node_cpus=2,
        node_memory_mib=4096,
        election=ELECTION,
        sessions=SESSIONS,
        store=STORE,
        exchange_period_s=5.0,
        comparison_period_s=COMPARISON_PERIOD_S,
        backups=backups,
        ovn=ovn,
        kvm=kvm,
    )


def has_imports(seed: int, every: int) -> bool:
    """Return whether a seed has imports: by default none that has standbys, or an upgrade."""
    return every > 0 and (seed - 2) % every == 0


def has_encryption(seed: int, share: float) -> bool:
    """Draw lots, so that encryption meets each workload that has a period."""
    return random.Random(f"keys in {seed}").random() < share


def has_copies(seed: int, every: int) -> bool:
    return every > 0 and (seed - 1) % every == 0


def has_routers(seed: int, every: int) -> bool:
    """Return whether a seed with overlay networks has routers: by default 30, 70 and so on."""
    return every > 0 and (seed - 30) % every == 0


def has_rebalances(seed: int, every: int) -> bool:
    return every > 0 and (seed - 23) % every == 0


def has_start_order(seed: int, settings: SimulationSettings) -> bool:
    every = settings.start_order_every
    return every > 0 and (seed - 1) % every == 0
