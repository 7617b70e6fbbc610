"""Defines the suites: which targets each has, and in which order a run with a budget takes them."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from pathlib import Path

# They start no libvirtd, QEMU or etcd, except in tests with one of those marks.
QUICK = ("tests/unit/", "tests/contract/", "tests/histories/", "tests/reference/", "tests/test_")
QUICK_MARKS = "not (libvirt or etcd or lab)"

# The default suite has all modules that begin like this, and the targets of the two tables below.
DEFAULT_FOLDERS = ("tests/unit/", "tests/histories/", "tests/reference/", "tests/test_")
# One real path through each real component.
REAL_PATHS = {
    "etcd with a leader failover": (
        "tests/system/test_failover.py"
        "::test_a_failover_loses_nothing_and_stops_nobody[leader_killed]"
    ),
    "libvirt with live migrations and a drain": "tests/system/test_demo.py",
    "fencing and an HA restart": (
        "tests/system/test_node_loss.py"
        "::test_a_silent_node_is_switched_off_and_its_vms_run_elsewhere"
    ),
    "backup and restore": (
        "tests/system/features/test_backups.py"
        "::test_increment_is_restored_with_the_disk_of_its_moment"
    ),
    "OVN": "tests/system/features/test_overlays.py",
    "Chromium": "tests/system/test_web_console.py::test_a_vm_is_made_used_and_moved",
    "a webhook receiver": "tests/outbound/test_webhook_transport.py",
}
# Random clusters, the stories of what moves a guest, and bugs that lose one or run it twice.
# The seeds have overlay networks and Ceph; standbys; an upgrade; restores, imports and encryption.
_SEEDS = (0, 1, 7, 8)
_SIMULATION = "tests/sim/test_simulation.py"
_PLANTED_BUGS = (
    *("commits_without_the_term", "fence_forgets_generations", "silence_is_death"),
    *("failed_off_is_done", "return_codes_decide", "running_destination_is_cleaned"),
    *("standby_starts_without_proof", "old_file_is_deleted_too_early", "ids_open_every_tenant"),
)
SIMULATION_SLICE = (
    *(f"{_SIMULATION}::test_random_clusters_keep_every_invariant[{seed}]" for seed in _SEEDS),
    *(f"{_SIMULATION}::test_a_planted_bug_is_found[{bug}]" for bug in _PLANTED_BUGS),
    "tests/sim/migration/test_migration.py",
    "tests/sim/peers/test_migrations.py",
    "tests/sim/core/test_fencing.py",
    "tests/sim/core/test_operator_storm.py",
    "tests/sim/features/test_clouds.py",
    "tests/sim/features/test_webhooks.py",
)

# The stories on full machines belong to no other suite. Each takes minutes, and has its own limits.
MACHINES = "tests/machines"
ACCOUNT = "tests/system/cloud_moves/test_account.py"
MACHINES_OPTIONS = (
    *("-o", f"testpaths={MACHINES}", "-o", "faulthandler_timeout=0"),
    *("--verbose", "--durations=0", "--durations-min=1"),
)


def module_of(target: str) -> str:
    return target.partition("::")[0]


def contains(target: str, test: str) -> bool:
    """Tell whether pytest runs a test, given by its node ID, for a target."""
    return test == target or test.startswith((f"{target}::", f"{target}["))


def all_modules(root: Path) -> list[str]:
    modules = (str(path.relative_to(root)) for path in (root / "tests").rglob("test_*.py"))
    return sorted(module for module in modules if not module.startswith(f"{MACHINES}/"))


def quick_suite(modules: Iterable[str]) -> list[str]:
    return [module for module in modules if module.startswith(QUICK)]


def default_suite(modules: Iterable[str]) -> list[str]:
    whole = [module for module in modules if module.startswith(DEFAULT_FOLDERS)]
    return [*REAL_PATHS.values(), *SIMULATION_SLICE, *whole]


def budget_stages(modules: list[str], concerned: Collection[str], commit: str) -> list[list[str]]:
    """Split the full suite by priority: the default suite, the concerned modules, all others.

    The commit decides the order within the last two stages, so a module that one run leaves out is
    as likely as any other to come first in the next.
    """
    default = default_suite(modules)
    rest = sorted(set(modules) - set(default))
    start = int.from_bytes(hashlib.sha256(commit.encode()).digest()) % max(len(rest), 1)
    rotated = rest[start:] + rest[:start]
    return [
        default,
        [module for module in rotated if module in concerned],
        [module for module in rotated if module not in concerned],
    ]
