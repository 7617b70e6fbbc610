"""Lists what each layer may import; ``test_architecture.py`` enforces it."""

from __future__ import annotations

# A folder or module, and everything of ours that it may import besides itself. A feature's
# commands, services and other ``ROLES`` follow the rules of that layer; its own entry is for the
# rest of it.
LAYERS: dict[str, tuple[str, ...]] = {
    # Also installed alone, as ``novacron_client``.
    "sdk": (),
    # Nodes and vaults join over the SDK's connection.
    "shared": ("sdk.connection",),
    # Also installed alone, for the system's Python.
    "novacron_watchdog": (),
    # Simulated nodes run the real daemon.
    "agent": ("novacron_watchdog", "shared"),
    # Pure: what is placed where follows from records alone.
    "controlplane/scheduler": (
        "shared.parts.attachments",
        "shared.derived.busy_moments",
        "shared.parts.cluster.settings",
        "shared.parts.containers",
        "shared.parts.cpu_models",
        "shared.derived.live_changes",
        "shared.derived.unpinned_vms",
        "shared.parts.firewall",
        "shared.records.cluster",
        "shared.records.identity",
        "shared.parts.inventory",
        "shared.model",
        "shared.text.names",
        "shared.parts.node_power",
        "shared.parts.node_faults",
        "shared.parts.node_rules",
        "shared.parts.ovn",
        "shared.parts.placement_policies",
        "shared.parts.pools",
        "shared.records.pools",
        "shared.journals.rebalancing",
        "shared.derived.sharing",
        "shared.derived.snapshot_memory",
        "shared.derived.start_order",
        "shared.parts.live.start_order",
        "shared.parts.spec_parts",
        "shared.derived.states",
        "shared.parts.taints",
        "shared.parts.virtualization",
        "shared.derived.vm_properties",
        "shared.derived.vm_sizes",
    ),
    # Pure: what will be full follows from the ledger's days alone.
    "controlplane/features/forecast": ("shared.parts.pools", "shared.records.ledger"),
    # Costs follow from the ledger's days and a price list; budgets are health figures.
    "controlplane/features/costs": (
        "controlplane.ports.ledger",
        "controlplane.state.cluster_state",
        "controlplane.telemetry.health",
        "shared",
    ),
    # The processes that call providers, name maps, and what VMs there cost.
    "controlplane/features/clouds": (
        # Pure: what a VM holds, and which names a tenant may use.
        "controlplane.commands.holdings",
        "controlplane.commands.object_names",
        "controlplane.commands.shared_objects",
        "controlplane.crypto.encryption",
        "controlplane.features.costs.prices",
        "controlplane.outbound.http_client",
        "controlplane.services.schemas.price_views",
        "shared",
    ),
    # Pure: whether N+1 needs a node.
    "controlplane/features/policies": ("controlplane.scheduler", "shared"),
    # Health figures are made of the records.
    "controlplane/telemetry": (
        # Pure: which API keys end soon.
        "controlplane.commands.identity.key_expiry",
        # Asks a Prometheus.
        "controlplane.outbound.http_client",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # Pure: recommendations follow from records, the ledger's days and figures.
    "controlplane/features/recommendations": (
        "controlplane.commands.holdings",
        "controlplane.telemetry.vm_days",
        "shared",
    ),
    # Spans are made of records, and sent to a collector.
    "controlplane/features/traces": (
        # Pure: reads ``Retry-After``.
        "controlplane.outbound.webhook",
        "controlplane.outbound.http_client",
        "controlplane.outbound.http_connection",
        "controlplane.ports.tracing",
        "controlplane.state.cluster_state",
        "controlplane.store.history",
        "controlplane.telemetry.exporter",
        "shared",
    ),
    # Pure: what may move. The simulated vault and cloud are connected here.
    "controlplane/features/cloud_moves": (
        "controlplane.commands",
        "controlplane.features.backups",
        "controlplane.features.clouds",
        "shared",
    ),
    # Decrypts the password of a source, or the credentials of its cloud.
    "controlplane/features/imports": (
        "controlplane.features.clouds.secret",
        "controlplane.crypto.encryption",
        "controlplane.crypto.seeds",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # Pure: the count follows from the load, and a suggested schedule from past counts.
    "controlplane/features/vm_groups": ("shared.records.vm_groups",),
    # Pure: what is purged, what nodes are asked, and whose word counts after a restore.
    "controlplane/features/undelete": ("controlplane.commands.restored", "shared"),
    # Pure: the seed that cleans a clone.
    "controlplane/features/exports": ("shared",),
    # Pure: the checks of a helper's answers, and the archives that are made of them.
    "controlplane/features/backup_files": ("shared",),
    # The requests to daemons, the choice of partners, and the rules of arming and of the proof.
    "controlplane/features/watchdog": ("controlplane.sagas.context", "novacron_watchdog", "shared"),
    # The question to nodes, and the rules of fencing.
    "controlplane/features/pool_loss": ("controlplane.sagas.context", "shared"),
    # Pure: the plan, the fate of each guest, a node's health, and the next step of its update.
    "controlplane/features/maintenance": (
        "controlplane.commands.network.gateways",
        "controlplane.commands.node.maintenance",
        "controlplane.fencing.rules",
        "controlplane.scheduler",
        "controlplane.state.cluster_state",
        "shared",
    ),
    "controlplane/features/ovn": (
        "controlplane.commands.network",
        "controlplane.commands.resources.ovn_networks",
        "controlplane.crypto.pki",
        "controlplane.outbound.lookups",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # Tokens, the calls to a source, and the rules by which a VM may leave.
    "controlplane/features/peers": (
        "controlplane.commands",
        "controlplane.crypto",
        # A held VM's node is asked what the node of a standby is.
        "controlplane.sagas.preflight",
        "controlplane.sagas.standbys",
        "controlplane.outbound.cells.port",
        "controlplane.services.context",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # The calls to a source, and the rules and states of a plan's VMs.
    "controlplane/features/recovery": (
        "controlplane.commands",
        "controlplane.features.peers.rules",
        "controlplane.features.peers.wire",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # The directory, assertions, and the index.
    "controlplane/features/federation": (
        # Pure: whether a restore awaits its review.
        "controlplane.commands.guard.holds",
        # Pure: the roles of an account.
        "controlplane.commands.identity.held_roles",
        "controlplane.commands.object_names",
        "controlplane.crypto.encryption",
        "controlplane.outbound.cells.port",
        # An assertion states a principal and the limits of its credential.
        "controlplane.services.authentication",
        "controlplane.services.context",
        "controlplane.services.hub_assertions",
        # The index stores rows as the cells' lists have them.
        "controlplane.services.alerts",
        "controlplane.services.schemas",
        "controlplane.state.cluster_state",
        "shared",
    ),
    "controlplane/ports": ("shared",),
    "controlplane/state": ("shared",),
    "controlplane/outbound": ("shared",),
    # Keys, certificates and tokens, and what is encrypted with the keys.
    "controlplane/crypto": ("controlplane.state.cluster_state", "shared"),
    # Wiring: the settings and ports of a replica, and its images.
    "controlplane/replica": (
        "controlplane.commands",
        "controlplane.crypto",
        "controlplane.images",
        "controlplane.ports",
        "controlplane.power.port",
        "controlplane.reconcilers.resources",
        "controlplane.scheduler.request",
        "controlplane.services.context",
        "controlplane.sessions",
        "controlplane.state.cluster_state",
        "controlplane.store",
        "controlplane.telemetry",
        "shared",
    ),
    # Wiring: the configuration has every part's settings, and features get their real adapters.
    "controlplane/startup": (
        "controlplane.commands.vm.migrations",
        "controlplane.crypto",
        "controlplane.features",
        "controlplane.images.settings",
        "controlplane.outbound.cells",
        "controlplane.ports.registry",
        "controlplane.replica.ports",
        "controlplane.scheduler.request",
        "controlplane.sessions.agent_sessions",
        "controlplane.store",
        "controlplane.telemetry.prometheus_query",
        "shared",
    ),
    # Reads a replica's files, and talks to etcd or the leader as a replica does.
    "controlplane/admin": (
        "controlplane.cluster_backup",
        "controlplane.commands.identity.admin_tokens",
        "controlplane.commands.transaction",
        "controlplane.crypto",
        "controlplane.features.ledger.day_file",
        "controlplane.features.ledger.files",
        "controlplane.sessions.peer_grpc",
        "controlplane.sessions.peer_messages",
        "controlplane.startup.config",
        "controlplane.startup.replica_files",
        "controlplane.store",
        "shared",
    ),
    # Which devices switch the same outlet.
    "controlplane/commands": (
        # Pure: prices, and what VMs at clouds cost and are mapped to.
        "controlplane.features.costs.prices",
        *(f"controlplane.features.clouds.{m}" for m in ("billing", "mapping", "tags")),
        # Pure: what may move to a cloud, and when its original may run again.
        "controlplane.features.cloud_moves.rules",
        # Pure: whether a backup is unusual.
        "controlplane.features.backups.anomaly",
        # Pure: what becomes of guests in an update or a shutdown.
        *(f"controlplane.features.maintenance.{m}" for m in ("guests", "shutdown_order")),
        # Pure: the hub's directory, and what a member accepts of it.
        "controlplane.features.federation.copies",
        "controlplane.features.federation.wire",
        # Pure: whether a VM may leave for another cluster, and how that one describes it.
        "controlplane.features.peers.rules",
        "controlplane.features.peers.wire",
        # Pure: which copy a plan's VM starts from, and what the two sites tell each other.
        "controlplane.features.recovery.rules",
        "controlplane.features.recovery.wire",
        # Pure: whether a deleted VM is orphaned, or may be purged.
        "controlplane.features.undelete.rules",
        "controlplane.features.pool_loss.rules",
        "controlplane.features.watchdog.partners",
        "controlplane.features.watchdog.rules",
        "controlplane.power.agents",
        # What they have said of their nodes.
        "controlplane.power.answers",
        "controlplane.state.record_kinds",
        # Pure: the expressions of admission rules.
        *(f"controlplane.rules.{m}" for m in ("admission", "facts", "lint", "policy_facts")),
        "controlplane.rules.cloud_placement",
        # Pure: the space that a standby VM's disks need.
        "controlplane.scheduler.request",
        # Pure: whether a VM waits for room, and whether a rebalancing's window is open.
        "controlplane.scheduler.reserved_capacity",
        "controlplane.state.cluster_state",
        "controlplane.state.unrecorded_index",
        "shared",
    ),
    "controlplane/store": (
        "controlplane.commands",
        "controlplane.ports.tracing",
        "controlplane.state.record_kinds",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # The file of a backup, how it is made of a store, and what a restore writes into one.
    "controlplane/cluster_backup": (
        # A restore's audit record begins a new chain.
        "controlplane.commands.audit_chain",
        # A rolling update stops.
        "controlplane.commands.node.maintenance",
        # The moves of a rebalancing end with it.
        "controlplane.commands.rebalance_journal",
        "controlplane.commands.sagas",
        # A restore repeats the withdrawal of shares.
        "controlplane.commands.shared_objects",
        # A restore writes no new field before an upgrade is finalized.
        "controlplane.commands.upgrade",
        # A VM from a backup is converted like one from a node's record copy.
        "controlplane.commands.cluster.restored_vm",
        # Nodes store those copies encrypted.
        "controlplane.commands.cluster.record_copy",
        "controlplane.crypto.encryption",
        "controlplane.store.history",
        "controlplane.store.keys",
        "controlplane.store.port",
        # What a restore deletes makes room for what it writes.
        "controlplane.store.repair",
        "shared",
    ),
    "controlplane/images": (
        "controlplane.outbound.http_client",
        "controlplane.outbound.http_connection",
        "shared",
    ),
    # Opens the passwords of power devices.
    "controlplane/power": ("controlplane.crypto.encryption", "shared"),
    "controlplane/sessions": (
        # What followers tell the leader for alerts.
        "controlplane.ports.faults",
        "controlplane.ports.tracing",
        "controlplane.commands",
        # What nodes and peers are sent.
        "controlplane.images.contents",
        # Only to read which certificate an agent has shown.
        "controlplane.crypto.pki",
        # The port: a VM's seed is opened for the node that is about to run it.
        "controlplane.crypto.encryption",
        "controlplane.cluster_backup.record_copies",
        "controlplane.state.cluster_state",
        "controlplane.store.applier",
        # What peers ask each other for, besides changes.
        "controlplane.store.history",
        "controlplane.telemetry.cpu_week",
        "controlplane.telemetry.metrics_history",
        "controlplane.telemetry.node_loads",
        "controlplane.telemetry.points",
        "controlplane.telemetry.progress",
        "controlplane.telemetry.quarter_hours",
        "controlplane.telemetry.windows",
        # The token by which an agent finds who waits for a console.
        "controlplane.crypto.tokens",
        "shared",
    ),
    "controlplane/store/election.py": (
        "controlplane.store.keys",
        "controlplane.store.port",
        "shared",
    ),
    "controlplane/services": (
        # What watchdog daemons say.
        "novacron_watchdog.messages",
        # The logic and ports of features, for the features' own services.
        "controlplane.features",
        # The port to other clusters, and their CAs.
        "controlplane.outbound.cells.ca_bundle",
        "controlplane.outbound.cells.port",
        # The errors of a test message; the form of webhooks' URLs and secrets.
        "controlplane.outbound.delivery",
        "controlplane.outbound.webhook",
        "controlplane.ports",
        "controlplane.cluster_backup.take",
        "controlplane.commands",
        # What this replica takes in and has, and where it may import from.
        "controlplane.images.contents",
        "controlplane.images.sources",
        "controlplane.images.catalog",
        "controlplane.images.oci.reference",
        # The port and the adapter that signs what a use case has let in.
        "controlplane.crypto.issuer",
        # Pure: whether a failed node would be fenced.
        "controlplane.fencing.rules",
        "controlplane.rules",
        "controlplane.sagas",
        "controlplane.scheduler",
        # The port: what a new VM is told is sealed before it is handed on.
        "controlplane.crypto.encryption",
        "controlplane.cluster_backup.record_copies",
        "controlplane.crypto.seeds",
        # Which devices there are, and their passwords; services switch nothing.
        "controlplane.power.agents",
        "controlplane.power.answers",
        "controlplane.power.passwords",
        "controlplane.state.record_kinds",
        "controlplane.state.cluster_state",
        # The port and its projection; who writes is handed in as ``submit``.
        "controlplane.store.port",
        "controlplane.store.history",
        "controlplane.store.history_filter",
        "controlplane.store.history_query",
        "controlplane.store.history_reader",
        "controlplane.store.audit_archive",
        # The commit marker, which has the last link of the audit records.
        "controlplane.store.keys",
        "controlplane.telemetry",
        # The secret of a join token.
        "controlplane.crypto.tokens",
        "shared",
    ),
    # The port to identity providers, their protocols, and its adapter.
    "controlplane/features/sign_on": (
        "controlplane.crypto.encryption",
        "controlplane.outbound.http_client",
        "shared",
    ),
    # Validates and serves the public certificate, and speaks ACME.
    "controlplane/features/certificate": (
        "controlplane.crypto.encryption",
        "controlplane.outbound.http_client",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # The port to key servers, their protocol, and its adapter.
    "controlplane/features/encryption": (
        "controlplane.images.addresses",
        "controlplane.images.settings",
        "controlplane.outbound.http_client",
        "shared",
    ),
    # Days are made of history, and their room of the scheduler's snapshot.
    "controlplane/features/ledger": (
        "controlplane.ports.ledger",
        "controlplane.scheduler.request",
        "controlplane.scheduler.node_view",
        "controlplane.scheduler.snapshot",
        "controlplane.scheduler.vm_loads",
        "controlplane.state.cluster_state",
        "controlplane.store.history",
        "controlplane.store.history_reader",
        "shared",
    ),
    # The ports to webhooks and sinks, and their adapters, which share parts with those of alerts.
    "controlplane/features/webhooks": (
        "controlplane.features.alerts",
        "controlplane.crypto.encryption",
        "controlplane.outbound",
        "controlplane.state.cluster_state",
        "shared",
    ),
    # The adapters of the port to vaults, and the rules of retention.
    "controlplane/features/backups": ("controlplane.ports.vaults", "shared"),
    # Pure rules; ``ports.py`` names what the saga asks.
    "controlplane/fencing": (
        "controlplane.power.port",
        "controlplane.store.port",
        "shared",
    ),
    # Pure rules and their judgement, and messages to people.
    "controlplane/features/alerts": (
        "controlplane.ports.faults",
        # Opens the keys that sign webhooks' messages.
        "controlplane.crypto.encryption",
        # Sends to webhooks.
        "controlplane.outbound",
        "controlplane.telemetry",
        "shared",
    ),
    # Answers the administrators' rules for the scheduler.
    "controlplane/rules": (
        # What the balancer looks at, with the answers of the rules.
        "controlplane.scheduler.balance.plans",
        "controlplane.scheduler.planner",
        "controlplane.scheduler.request",
        # The same for the placement of standby copies.
        "controlplane.scheduler.moves",
        "controlplane.scheduler.standby_starts",
        "controlplane.scheduler.standbys",
        "controlplane.state.cluster_state",
        "shared",
    ),
    "controlplane/sagas": (
        # What watchdog daemons say.
        "novacron_watchdog.messages",
        # TPM states that nodes and vaults send, and the environments of containers.
        "controlplane.crypto.encryption",
        "controlplane.crypto.seeds",
        # The copy of a VM's record, which a move to a cloud reads back from its node.
        "controlplane.cluster_backup.record_copies",
        # The logic and ports of features, for the features' own sagas.
        "controlplane.features",
        "controlplane.ports",
        "controlplane.commands",
        "controlplane.fencing",
        # The port by which nodes are switched off.
        "controlplane.power.port",
        # The port: a saga switches nodes off and on. It judges what devices say before a test.
        "controlplane.power.answers",
        "controlplane.power.port",
        "controlplane.rules",
        "controlplane.scheduler",
        # The images below files that a node copies.
        "controlplane.sessions.image_orders",
        "controlplane.state.cluster_state",
        "controlplane.store.applier",
        # The key whose reading shows how quickly etcd answers.
        "controlplane.store.keys",
        "shared",
    ),
    "controlplane/reconcilers": (
        # What watchdog daemons say.
        "novacron_watchdog.messages",
        # What else runs on a node's machine.
        "controlplane.fencing.rules",
        # The logic and ports of features, for the features' own reconcilers.
        "controlplane.features",
        # The port to other clusters, and their CAs.
        "controlplane.outbound.cells.ca_bundle",
        "controlplane.outbound.cells.port",
        # The errors that the ports to receivers raise.
        "controlplane.outbound.delivery",
        "controlplane.ports",
        "controlplane.commands",
        "controlplane.images",
        "controlplane.state.record_kinds",
        # The port, to ask devices, and what they have said; and their passwords, for another key.
        "controlplane.power.answers",
        "controlplane.power.passwords",
        "controlplane.power.port",
        "controlplane.rules",
        "controlplane.sagas",
        "controlplane.scheduler",
        "controlplane.crypto.encryption",
        "controlplane.cluster_backup.record_copies",
        "controlplane.services",
        "controlplane.sessions.agent_sessions",
        "controlplane.state.cluster_state",
        "controlplane.store.applier",
        "controlplane.store.history",
        "controlplane.store.history_filter",
        "controlplane.store.history_reader",
        "controlplane.store.port",
        # Only to count decisions.
        "controlplane.telemetry.exporter",
        # The dates of nodes' figures, which confirm the leader's.
        "controlplane.telemetry.windows",
        "shared",
    ),
    # Files for browsers, and nothing of the cluster.
    "controlplane/console": ("shared.text.manual_pages",),
    "controlplane/api": (
        # What the headers of a write come to.
        "controlplane.commands.preconditions",
        # A patch is the body of a request and part of a command.
        "controlplane.commands.cluster.settings",
        "controlplane.commands.vm.vm_patch",
        "controlplane.console",
        # The proxy calls other cells in a user's name.
        "controlplane.features.federation.assertions",
        "controlplane.outbound.cells.port",
        # The paths of the routes for peers.
        "controlplane.features.peers.wire",
        "controlplane.features.recovery.wire",
        "controlplane.ports.tracing",
        "controlplane.services",
        # Only to wait for a revision or a change; what is in it is read by the services.
        "controlplane.state.cluster_state",
        "controlplane.telemetry.exporter",
        "controlplane.telemetry.exposition",
        "controlplane.crypto.tokens",
        # The proxy is a client of other cells, and reads their errors.
        "sdk.errors",
        "shared",
    ),
    # The command line is a client: it knows the API and, for ``init``, the files of a new cell; it
    # checks the backup that it is sent, starts the restore of one, and has a lost token replaced.
    "controlplane/cli": (
        "controlplane.cluster_backup.format",
        "controlplane.admin.cell_files",
        "controlplane.admin.new_admin_token",
        # The Terraform provider makes a key for its socket.
        "controlplane.crypto.pki",
        "controlplane.admin.restore",
        "sdk",
        "shared",
        # Where it is installed, ``up`` runs a whole cell.
        "standalone",
    ),
    # Also installed alone, as ``novacron_kubernetes``.
    "controlplane/cli/kubernetes": ("sdk",),
    "vault": ("shared",),
    # Wiring: a control plane and agents on one machine.
    "standalone": ("agent", "controlplane", "sdk", "shared", "vault"),
}
