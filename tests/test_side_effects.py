"""Tests who may start processes, draw random numbers, and read the clock or the environment.

Also that services check who asks. Each exception stands in a table with its reason.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Set

import pytest

from tests.source_tree import PACKAGES, dotted, files, files_of_layer, imports, nodes, tree

CODE = files(*PACKAGES)

# Where processes are started; they are to outlive the one that does, or to replace it. The last
# runs in a helper guest, which would take long to import ``subprocess``.
SPAWNS = {
    "shared/runtime/linux.py",
    "controlplane/cli/core/plugins.py",
    "agent/browse/guest/system.py",
}
# Where randomness comes from; everybody else is handed a ``random.Random``.
DRAWS: dict[str, str] = {
    "agent/__main__.py": "the agent's wiring",
    "agent/libvirt/storage/ceph_pool.py": "temporary names in a real Ceph pool",
    "agent/libvirt/storage/ceph_worker.py": "the same",
    "agent/libvirt/storage/luks_header.py": "data keys and salts of real encrypted files",
    "controlplane/__main__.py": "a replica's wiring",
    "controlplane/cli/main.py": "the command line's wiring",
    "controlplane/store/etcd_pool.py": "``connect`` wires the store; only for jitter",
    "novacron_watchdog/host.py": "the adapter of the watchdog daemon's nonces",
    "standalone/demo/topics/watchdogs.py": "the nonces of simulated watchdog daemons",
    "sdk/transport.py": "the default for a program that hands in none; only for jitter",
    "shared/runtime/spans.py": "ids of spans, which no decision reads",
    "standalone/simulated.py": "the wiring of a simulated cluster",
    "standalone/cell.py": "what `novacron init` makes, by another command",
    "standalone/welcome.py": "the wiring of a client",
}
# By these a use case says which permissions it needs, or that it needs none.
DECLARATIONS = {"needs", "needs_either", "open_to_everyone"}
# The public coroutines of services that take a principal and have no such declaration.
CALLED_BY_USE_CASES: dict[str, str] = {
    "ask_helper": "is a step of listing and downloading a backup's files",
    "await_end": "waits for an operation that its caller has started",
    "carry_out": "runs a use case, which has its own",
    "check_capacity": "is a step of the use cases that add or grow disks",
    "check_expiries": "finds issues in the scope of ``list_findings``",
    "check_growth": "is a step of ``change_vm``",
    "check_keys": "finds issues in the scope of ``list_findings``",
    "check_names": "is a step of ``list_vms``",
    "check_recovery": "finds issues in the scope of ``list_findings``",
    "checked_undelete": "the undeletes of VMs and volumes call it",
    "delete_item": "the permission depends on the resource's kind",
    "deletion_notes": "is a step of the dry runs of deletions",
    "exchange_token": "is a way of ``open_session``",
    "find_backup": "finds what its caller may see or change",
    "find_operation": "finds what its caller may see or change",
    "find_path": "finds what its caller may see",
    "followed": "continues what ``start`` has let begin",
    "get_item": "the permission depends on the resource's kind",
    "complete_login": "is a way of ``open_session``",
    "lack_of_space": "is a step of moving and encrypting disks",
    "list_items": "the permission depends on the resource's kind",
    "revert_and_restart": "is a way of ``revert_vm``",
    "open_own_session": "is a way of ``open_session``",
    "open_with_terminal_code": "is a way of ``open_session``",
    "open_provider_session": "is a way of ``open_session``",
    "check_directory_password": "checks the caller's password once more",
    "planned": "is part of a plan",
    "proven_user": "checks the caller's password once more",
    "room_moves": "is part of an explanation, and empty for who may not see nodes",
    "capacity_moves_of_first": "is part of the capacity",
    "second_factor_proof": "is part of a login",
    "relations_of": "is a feature's part of ``get_relations``",
    "snapshot_command": "is a step of taking a snapshot, and of a batch's plan",
    "start_backup": "calls ``back_up_vm``",
    "show_cluster": "is the answer of those that read or change the cluster",
    "with_node": "is part of a plan",
}
# The public functions of services that take a principal and check nothing.
UNCHECKED: dict[str, str] = {
    "ask_helper": "its callers have found the backup in the principal's scope",
    "begin_sign_on": "begins a login",
    "change_command": "names the author of a use case's command",
    "check_reads_events": "checks the caller's rights in all tenants",
    "checked_undelete": "names the author of a command, after its caller has found the record",
    "exchange_token": "checks the program's token",
    "is_from_hub": "finds where the caller's account is from",
    "join_hub": "checks the join token",
    "complete_login": "is part of a login",
    "log_out_by_provider": "checks the provider's token",
    "narrowed": "hands the principal to the function of the resource's kind",
    "open_own_session": "is part of a login",
    "open_provider_session": "is part of a login",
    "check_directory_password": "checks the caller's password",
    "open_session": "is the login itself",
    "open_with_terminal_code": "is part of a login",
    "own_user": "finds the caller",
    "proven_user": "checks the caller's password",
    "relations_of": "``get_relations`` has found the VM, and filters by permission",
    "renew_session": "checks the refresh token",
    "second_factor_proof": "is part of a login",
    "use_token": "checks the peer token",
    "with_stop_warnings": "hands the principal to the features' functions",
}
# Where the date comes from.
DATES = {
    # Kubernetes wants times in conditions, Events and Leases; the controller reads none.
    "controlplane/cli/kubernetes/kube_api.py",
    "shared/runtime/clock.py",
    "controlplane/cli/core/terminal.py",
}
# Giving way between bounded pieces of work is fine; waiting by turning round and round is not.
TURNS_IN_A_LOOP = {"agent/relay/listener.py": "it gives way after each connection of a flood"}
PURE_IMPORTS = {
    "__future__",
    "collections",
    "contextlib",
    # For times that are handed in; another test finds each look at a clock.
    "datetime",
    "enum",
    "functools",
    "math",
    "numpy",
    "msgspec",
    "typing",
    "heapq",
    "itertools",
}


def test_processes_are_started_in_one_place() -> None:
    starters = {
        file
        for file in CODE
        for name, _ in calls(file)
        if name.startswith(("os.posix_spawn", "os.fork", "os.exec", "os.spawn", "os.system"))
    }

    assert starters == SPAWNS


def calls(file: str) -> Iterator[tuple[str, ast.Call]]:
    for found in nodes(file):
        if isinstance(found, ast.Call):
            yield dotted(found.func), found


def test_randomness_is_handed_in() -> None:
    """``random.Random`` is a type everywhere, and made in a few places; nothing else is used."""
    drawn = {
        file
        for file in CODE
        for name, _ in calls(file)
        if name.startswith("random.") or name in ("Random", "SystemRandom", "urandom", "os.urandom")
    }
    named = {
        (file, dotted(found))
        for file in CODE
        for found in nodes(file)
        if isinstance(found, ast.Attribute) and dotted(found).startswith("random.")
    }

    assert drawn == set(DRAWS)
    assert {name for _, name in named} <= {"random.Random", "random.SystemRandom"}


def test_the_date_is_handed_in() -> None:
    dated = {
        file
        for file in CODE
        for name, _ in calls(file)
        if name.endswith(("datetime.now", "datetime.utcnow", "date.today", "datetime.today"))
    }

    assert dated == DATES


def test_no_loop_waits_with_a_sleep_of_zero() -> None:
    turning = {
        file
        for file in CODE
        for found in nodes(file)
        if isinstance(found, ast.While)
        for name, call in _calls_in(found)
        if name == "asyncio.sleep" and _is_zero(call)
    }

    assert turning == set(TURNS_IN_A_LOOP)


def _calls_in(within: ast.AST) -> Iterator[tuple[str, ast.Call]]:
    for found in ast.walk(within):
        if isinstance(found, ast.Call):
            yield dotted(found.func), found


def _is_zero(call: ast.Call) -> bool:
    return bool(call.args) and isinstance(call.args[0], ast.Constant) and call.args[0].value == 0


@pytest.mark.parametrize("file", files("controlplane/scheduler"))
def test_the_scheduler_is_pure(file: str) -> None:
    others = {name.split(".")[0] for name in imports(file) if name.split(".")[0] not in PACKAGES}
    found = list(nodes(file))

    assert others <= PURE_IMPORTS
    assert not any(
        isinstance(each, ast.AsyncFunctionDef | ast.Await | ast.Global) for each in found
    )
    assert not {name for name, _ in calls(file)} & {"open", "print", "input"}


def test_use_cases_declare_their_permissions() -> None:
    undeclared = {
        found.name
        for found, _ in _with_principal()
        if isinstance(found, ast.AsyncFunctionDef)
        and not found.name.startswith("_")
        and _declarations(found).isdisjoint(DECLARATIONS)
    }

    assert undeclared == CALLED_BY_USE_CASES.keys()


def test_services_check_who_asks() -> None:
    """Each function of a service that gets a principal checks a permission or the scope, or gives
    the principal to one that does.
    """
    asked = {found.name: (found, principal) for found, principal in _with_principal()}
    checking = {name for name, (found, who) in asked.items() if _checks(found, who)}
    while True:
        more = {
            name
            for name, (found, who) in asked.items()
            if name not in checking and _gives(found, who, checking)
        }
        if not more:
            break
        checking |= more
    public = {name for name in asked if not name.startswith("_")}

    assert len(public) > 100
    assert public - checking == UNCHECKED.keys()


def _with_principal() -> Iterator[tuple[ast.FunctionDef | ast.AsyncFunctionDef, str]]:
    """Yield the functions of services that take a principal, with its name."""
    for file in files_of_layer("controlplane/services"):
        for found in tree(file).body:
            if isinstance(found, ast.FunctionDef | ast.AsyncFunctionDef):
                for principal in _principals(found):
                    yield found, principal


def _declarations(function: ast.FunctionDef | ast.AsyncFunctionDef) -> set[str]:
    return {
        dotted(each.func if isinstance(each, ast.Call) else each)
        for each in function.decorator_list
    }


def _principals(function: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[str]:
    for argument in (*function.args.args, *function.args.kwonlyargs):
        if argument.annotation is not None and dotted(argument.annotation) == "Principal":
            yield argument.arg


def _checks(function: ast.FunctionDef | ast.AsyncFunctionDef, principal: str) -> bool:
    parts = {f"{principal}.{part}" for part in ("scope", "sees_cell", "permissions")}
    reads = (dotted(each) for each in ast.walk(function) if isinstance(each, ast.Attribute))
    declares = "needs" in _declarations(function)
    return declares or _gives(function, principal, {"authorize"}) or not parts.isdisjoint(reads)


def _gives(function: ast.AST, principal: str, receivers: Set[str]) -> bool:
    return any(
        name.rpartition(".")[2] in receivers and principal in map(dotted, call.args)
        for name, call in _calls_in(function)
    )


def test_only_wiring_reads_the_environment() -> None:
    readers = {
        file
        for file in CODE
        for found in nodes(file)
        if isinstance(found, ast.Attribute) and dotted(found) in ("os.environ", "os.getenv")
    }

    # The command line's terminal follows the convention NO_COLOR.
    assert readers - {"controlplane/cli/core/terminal.py"} <= {
        "agent/__main__.py",
        # Both only pass it on to the programs that they run.
        "agent/browse/guest/system.py",
        "agent/containers/initrds.py",
        "agent/containers/__main__.py",
        "controlplane/__main__.py",
        "controlplane/cli/kubernetes/__main__.py",
        "controlplane/cli/main.py",
        # systemd passes the watchdog's descriptor, and its own socket.
        "novacron_watchdog/__main__.py",
        "novacron_watchdog/host.py",
        # A script's wiring: ``Client.from_environment``.
        "sdk/client.py",
        # Time limits are constants, so their factor is read as modules load.
        "shared/runtime/timeouts.py",
        "standalone/login.py",
        "vault/__main__.py",
        # borg reads its settings there.
        "vault/engine/run.py",
        # They run at an import source, whose login is all the configuration that they have.
        "vault/importer/libvirt_host.py",
        "vault/importer/main.py",
    }
