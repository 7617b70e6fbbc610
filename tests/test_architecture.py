"""Tests the import rules, and which packages only adapters may use.

Each exception stands in a table with its reason. A new one belongs in a decision record first.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

from controlplane.feature import Feature
from controlplane.features.installed import FEATURES
from tests.reserved_packages import RESERVED
from tests.source_tree import (
    PACKAGES,
    ROOT,
    circles,
    feature_of,
    files,
    files_of_layer,
    imports,
    imports_any,
    in_core_terms,
    module_name,
)

CODE = files(*PACKAGES)
OURS = frozenset(module_name(file) for file in CODE if not file.endswith("__init__.py"))

# A folder or module, and everything of ours that it may import besides itself. A feature's
# commands, services and other ``ROLES`` follow the rules of that layer; its own entry is for the
# rest of it.
LAYERS: dict[str, tuple[str, ...]] = {
    "shared": (),
    "agent": ("shared",),
    # Pure: what is placed where follows from records alone.
    "controlplane/scheduler": (
        "shared.parts.attachments",
        "shared.derived.busy_moments",
        "shared.parts.cluster_settings",
        "shared.parts.cpu_models",
        "shared.derived.unpinned_vms",
        "shared.records.identity",
        "shared.parts.inventory",
        "shared.model",
        "shared.text.names",
        "shared.parts.node_power",
        "shared.parts.node_faults",
        "shared.parts.node_rules",
        "shared.parts.ovn",
        "shared.parts.placement_policies",
        "shared.journals.rebalancing",
        "shared.derived.sharing",
        "shared.parts.spec_parts",
        "shared.derived.states",
        "shared.parts.taints",
        "shared.parts.virtualization",
        "shared.derived.vm_properties",
        "shared.derived.vm_sizes",
    ),
    # Pure: what will be full follows from the ledger's days alone.
    "controlplane/features/forecast": ("shared.records.ledger",),
    # Costs follow from the ledger's days and a price list; budgets are health figures.
    "controlplane/features/costs": (
        "controlplane.ports.ledger",
        "controlplane.state",
        "controlplane.telemetry.health",
        "shared",
    ),
    # Health figures are made of the records.
    "controlplane/telemetry": (
        # Pure: which API keys end soon.
        "controlplane.commands.identity.key_expiry",
        # Asks a Prometheus.
        "controlplane.http_client",
        "controlplane.state",
        "shared",
    ),
    # Pure: recommendations follow from records, the ledger's days and figures.
    "controlplane/features/recommendations": (
        "controlplane.commands.holdings",
        "controlplane.telemetry.vm_days",
        "shared",
    ),
    "controlplane/features/ovn": (
        "controlplane.commands.resources.ovn_networks",
        "controlplane.state",
        "shared",
    ),
    "controlplane/ports": ("shared",),
    "controlplane/record_history.py": (),
    "controlplane/record_kinds.py": ("shared",),
    "controlplane/vm_index.py": ("shared",),
    "controlplane/state.py": (
        "controlplane.vm_index",
        "controlplane.record_history",
        "controlplane.record_kinds",
        "shared",
    ),
    # Which devices switch the same outlet.
    "controlplane/commands": (
        "controlplane.power.agents",
        # What they have said of their nodes.
        "controlplane.power.answers",
        "controlplane.record_kinds",
        # Pure: whether a VM waits for room, and whether a rebalancing's window is open.
        "controlplane.scheduler.reserved_capacity",
        "controlplane.state",
        "shared",
    ),
    "controlplane/store": (
        "controlplane.commands",
        "controlplane.record_kinds",
        "controlplane.state",
        "shared",
    ),
    # The file of a backup, how it is made of a store, and what a restore writes into one.
    "controlplane/cluster_backup": (
        # A restore's audit record begins a new chain.
        "controlplane.commands.audit_chain",
        # The moves of a rebalancing end with it.
        "controlplane.commands.rebalance_journal",
        "controlplane.commands.sagas",
        # The disks of a guest that runs from its backup go on following.
        "controlplane.commands.disk.lazy_disks",
        "controlplane.store.history",
        "controlplane.store.keys",
        "controlplane.store.port",
        # What a restore deletes makes room for what it writes.
        "controlplane.store.repair",
        "shared",
    ),
    "controlplane/images": ("controlplane.http_client", "controlplane.http_connection", "shared"),
    # Opens the passwords of power devices.
    "controlplane/power": ("controlplane.encryption", "shared"),
    "controlplane/sessions": (
        # What followers tell the leader for alerts.
        "controlplane.ports.faults",
        "controlplane.commands",
        # What nodes and peers are sent.
        "controlplane.images.contents",
        # Only to read which certificate an agent has shown.
        "controlplane.pki",
        # The port: a VM's seed is opened for the node that is about to run it.
        "controlplane.encryption",
        "controlplane.state",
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
        "controlplane.tokens",
        "shared",
    ),
    "controlplane/election.py": (
        "controlplane.store.keys",
        "controlplane.store.port",
        "shared",
    ),
    "controlplane/services": (
        # The logic and ports of features, for the features' own services.
        "controlplane.features",
        "controlplane.ports",
        "controlplane.cluster_backup.take",
        "controlplane.commands",
        # What this replica takes in and has, and where it may import from.
        "controlplane.images.contents",
        "controlplane.images.sources",
        # The port and the adapter that signs what a use case has let in.
        "controlplane.issuer",
        "controlplane.rules",
        "controlplane.sagas",
        "controlplane.scheduler",
        # The port: what a new VM is told is sealed before it is handed on.
        "controlplane.encryption",
        # Which devices there are, and their passwords; services switch nothing.
        "controlplane.power.agents",
        "controlplane.power.answers",
        "controlplane.power.passwords",
        "controlplane.record_kinds",
        "controlplane.state",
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
        "controlplane.tokens",
        "shared",
    ),
    # The port to identity providers, their protocols, and its adapter.
    "controlplane/features/sign_on": (
        "controlplane.encryption",
        "controlplane.http_client",
        "shared",
    ),
    # Days are made of history, and their room of the scheduler's snapshot.
    "controlplane/features/ledger": (
        "controlplane.ports.ledger",
        "controlplane.scheduler.request",
        "controlplane.scheduler.node_view",
        "controlplane.scheduler.snapshot",
        "controlplane.scheduler.vm_loads",
        "controlplane.state",
        "controlplane.store.history",
        "controlplane.store.history_reader",
        "shared",
    ),
    # The ports to webhooks and sinks, and their adapters, which share parts with those of alerts.
    "controlplane/features/webhooks": (
        "controlplane.features.alerts",
        "controlplane.encryption",
        "controlplane.http_client",
        "controlplane.state",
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
        "controlplane.encryption",
        # Sends to webhooks.
        "controlplane.http_client",
        "controlplane.http_connection",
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
        "controlplane.state",
        "shared",
    ),
    "controlplane/sagas": (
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
        "controlplane.state",
        "controlplane.store.applier",
        # The key whose reading shows how quickly etcd answers.
        "controlplane.store.keys",
        "shared",
    ),
    "controlplane/reconcilers": (
        # The logic and ports of features, for the features' own reconcilers.
        "controlplane.features",
        "controlplane.ports",
        "controlplane.commands",
        "controlplane.images",
        "controlplane.record_kinds",
        # The port, to ask devices, and what they have said; and their passwords, for another key.
        "controlplane.power.answers",
        "controlplane.power.passwords",
        "controlplane.power.port",
        "controlplane.rules",
        "controlplane.sagas",
        "controlplane.scheduler",
        "controlplane.encryption",
        "controlplane.services",
        "controlplane.sessions.agent_sessions",
        "controlplane.state",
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
    "controlplane/console": (),
    "controlplane/api": (
        # What the headers of a write come to.
        "controlplane.commands.preconditions",
        # A patch is the body of a request and part of a command.
        "controlplane.commands.cluster.settings",
        "controlplane.commands.vm.vm_patch",
        "controlplane.console",
        "controlplane.services",
        # Only to wait for a revision or a change; what is in it is read by the services.
        "controlplane.state",
        "controlplane.telemetry.exporter",
        "controlplane.telemetry.exposition",
        "controlplane.tokens",
        "shared",
    ),
    # The command line is a client: it knows the API and, for ``init``, the files of a new cell; it
    # checks the backup that it is sent, starts the restore of one, and has a lost token replaced.
    "controlplane/cli": (
        "controlplane.cluster_backup.format",
        "controlplane.cell_files",
        "controlplane.new_admin_token",
        "controlplane.restore",
        "shared",
        # Where it is installed, ``up`` runs a whole cell.
        "standalone",
    ),
    "vault": ("shared",),
    # Wiring: a control plane and agents on one machine.
    "standalone": ("agent", "controlplane", "shared"),
}

# The only modules of the core that import features.
FEATURE_WIRING = {
    "controlplane/registry.py": "combines the tables of all features",
    "controlplane/app.py": "starts all features on a replica",
    "controlplane/leader.py": "starts all features in a term",
    "controlplane/__main__.py": "creates their real adapters",
    "controlplane/config.py": "has their sections of the configuration file",
    "controlplane/restore.py": "writes the ledger's files from a backup",
}

# Where a process begins that must start at once, since migrations wait for it.
QUICK_PROCESSES = (
    "agent/relay/dial.py",
    "agent/relay/serve.py",
    "agent/relay/own_certificate.py",
)
# Of the standard library, what takes as long to load as all that such a process needs.
SLOW_IMPORTS = {"asyncio", "dataclasses", "logging", "subprocess", "unittest", "concurrent"}

# What judges the product by what comes out of it, and loads nothing of it: with all of
# ``tests/histories``, the records of what ran on nodes.
WITNESSES = ("tests/lab/observers/pulses.py", "tests/lab/observers/witness.py")
WATCHING_WITH = {"hypothesis", "msgspec", "pytest"}


def is_below(name: str, packages: tuple[str, ...]) -> bool:
    return any(name == package or name.startswith(f"{package}.") for package in packages)


@pytest.mark.parametrize("layer", LAYERS)
def test_a_layer_imports_only_what_lies_below_it(layer: str) -> None:
    allowed = (layer.removesuffix(".py").replace("/", "."), *LAYERS[layer])
    inside = files_of_layer(layer)
    forbidden = [
        (file, name)
        for file in inside
        for name in sorted(imports(file))
        if is_below(name, (*PACKAGES, "tests")) and not is_below(in_core_terms(name), allowed)
    ]

    assert inside
    assert forbidden == []


def test_the_core_imports_no_feature() -> None:
    importers = {
        file
        for file in files("controlplane")
        if imports_any(file, "controlplane.features")
        and not file.startswith("controlplane/features/")
    }

    assert importers == FEATURE_WIRING.keys()


@pytest.mark.parametrize(
    "file", ["controlplane/app.py", "controlplane/leader.py", "controlplane/registry.py"]
)
def test_the_wiring_of_a_replica_names_no_feature(file: str) -> None:
    assert [name for name in imports(file) if feature_of(name)] == []


def test_every_feature_is_installed_and_explained() -> None:
    packages = {feature_of(module_name(file)) for file in CODE} - {None}

    assert sorted(feature.name for feature in FEATURES) == sorted(packages)
    assert [
        name
        for name in packages
        if not (ROOT / "controlplane/features" / name / "README.md").exists()
    ] == []


@pytest.mark.parametrize("feature", FEATURES, ids=lambda feature: feature.name)
def test_a_feature_requires_the_features_that_it_imports(feature: Feature) -> None:
    own = files(f"controlplane/features/{feature.name}")
    imported = {feature_of(name) for file in own for name in imports(file)} - {None, feature.name}
    earlier = {other.name for other in FEATURES[: FEATURES.index(feature)]}

    assert imported == set(feature.requires)
    assert imported <= earlier


def test_no_module_imports_in_a_circle() -> None:
    graph = {module_name(file): imports(file) & OURS for file in CODE}

    assert circles(graph) == []


def test_no_package_imports_in_a_circle() -> None:
    """Modules that lie beside packages, like the agent's wiring, stand for themselves."""
    packages = {module.rpartition(".")[0] for module in OURS}

    def place(module: str) -> str:
        package = module.rpartition(".")[0]
        holds_others = any(other.startswith(f"{package}.") for other in packages)
        return module if holds_others else package

    graph: dict[str, set[str]] = {}
    for file in CODE:
        here = place(module_name(file))
        there = {place(name) for name in imports(file) & OURS}
        graph.setdefault(here, set()).update(there - {here})

    assert circles(graph) == []


def test_every_folder_has_its_rule() -> None:
    """Modules outside the layers are wiring, at the top of the control plane."""
    free = set(CODE).difference(*map(files_of_layer, LAYERS))
    registration = ("/feature.py", "/installed.py", "/__init__.py")

    assert {
        file for file in free if file.count("/") > 1 and not file.endswith(registration)
    } == set()


@pytest.mark.parametrize("file", files("tests/histories") + list(WITNESSES))
def test_modules_that_watch_the_product_import_nothing_of_it(file: str) -> None:
    ours = {name for name in imports(file) if name.split(".")[0] in (*PACKAGES, "tests")}
    others = {name.split(".")[0] for name in imports(file)} - {*PACKAGES, "tests"}

    assert {name for name in ours if not name.startswith("tests.histories")} == set()
    assert others - set(sys.stdlib_module_names) <= WATCHING_WITH


def test_no_code_imports_tests() -> None:
    assert [file for file in CODE if imports_any(file, "tests")] == []


def test_the_agent_runs_without_what_signs_requests() -> None:
    """A library of ten megabytes that it needs twice a week: a process of its own loads it."""
    program = "import sys, agent.__main__; sys.exit('cryptography' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0


def test_the_agent_starts_without_libraries_that_it_never_uses() -> None:
    program = (
        "import sys, agent.__main__ as agent; sys.argv[1:] = ['--version']\n"
        "try: agent.main()\n"
        "finally: print(*{'ssl', 'shutil', 'zoneinfo'} & set(sys.modules), file=sys.stderr)"
    )
    ran = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True)
    assert ran.stderr.split() == []


def test_agent_and_control_plane_do_not_import_each_other() -> None:
    for here, there in (("agent", "controlplane"), ("controlplane", "agent")):
        assert [file for file in files(here) if imports_any(file, there)] == []


@pytest.mark.parametrize("package", RESERVED)
def test_reserved_package_is_imported_by_its_adapters_only(package: str) -> None:
    holders = RESERVED[package]
    strangers = [
        file
        for file in CODE
        if imports_any(file, package) and not any(file.startswith(each) for each in holders)
    ]

    assert strangers == []


@pytest.mark.parametrize("package", RESERVED)
def test_every_holder_of_a_reserved_package_imports_it(package: str) -> None:
    unused = [
        holder
        for holder in RESERVED[package]
        if any(file.startswith(holder) for file in CODE)
        and not any(file.startswith(holder) and imports_any(file, package) for file in CODE)
    ]

    # The agent's telemetry may speak gRPC; at present the session's dialler does so for it.
    assert [holder for holder in unused if holder != "agent/telemetry/"] == []


@pytest.mark.parametrize("file", QUICK_PROCESSES)
def test_relay_processes_need_the_standard_library_only(file: str) -> None:
    others = others_loaded_by(file)

    assert others - set(sys.stdlib_module_names) == set()
    assert others & SLOW_IMPORTS == set()


def test_a_vaults_engine_needs_only_borg() -> None:
    """It runs under Debian's Python, without the packages of the vault."""
    others = others_loaded_by("vault/engine/run.py") | others_loaded_by("vault/engine/orders.py")

    assert others - set(sys.stdlib_module_names) == {"borg"}


def others_loaded_by(file: str) -> set[str]:
    """Return the packages of others that a module loads, also through ours."""
    loaded: set[str] = set()
    to_read = [module_name(file)]
    while to_read:
        module = to_read.pop()
        if module not in loaded:
            loaded.add(module)
            to_read += [name for name in imports(file_of(module)) if file_of(name) in CODE]
    assert len(loaded) > 1
    return {
        name.split(".")[0]
        for module in loaded
        for name in imports(file_of(module))
        if name.split(".")[0] not in PACKAGES
    }


def file_of(module: str) -> str:
    return module.replace(".", "/") + ".py"


def test_reserved_packages_are_spelled_right() -> None:
    """A slip in the table would make a rule that nothing can break."""
    known = set(sys.stdlib_module_names) | {
        "grpc",
        "nats",
        "httpx",
        "httpcore",
        "libvirt",
        "cel_expr_python",
    }
    assert set(RESERVED) <= known
