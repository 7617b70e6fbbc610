"""The tree is kept tidy: sizes, names, and nothing that nobody uses."""

from __future__ import annotations

import ast
import os
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from shared.version import VERSION
from tests.source_tree import (
    PACKAGES,
    ROOT,
    files,
    functions,
    imports,
    module_name,
    nodes,
    outline,
    text,
    words,
)
from tests.suite.times import RECORDING_VARIABLE, untimed_targets

MODULE_LINES_MAX = 600
FOLDER_MODULES_MAX = 35
FUNCTION_LINES_MAX = 70
NESTING_MAX = 4
LINE_COLUMNS_MAX = 100

CODE = files(*PACKAGES)
ALL = files(*PACKAGES, "tests")
TOP_LEVEL_TEXT = ("*.md", "*.toml", "*.yml", "*.yaml", "*.service", "*.j2", "*.sh")

BANNED_NAMES = {"base", "common", "helper", "helpers", "manager", "misc", "util", "utils"}
# These are about the guests called helpers, which read files from backups.
ABOUT_HELPERS = re.compile(r"/browse/|/backup_files/|/contract/files/|file_helpers|helper_initrd")
# Pictures of the docs, and what Python makes beside modules.
BINARY = {".png", ".pyc"}
# Spelled in parts, so that this file does not break its own rule.
UNFINISHED = re.compile(
    r"\b(?:" + "|".join(("TO" + "DO", "FIX" + "ME", "X" * 3, "HA" + "CK")) + r")\b"
)
# Traces of the machine that the code was written on; a path in a backup has a partition's number.
# A pattern that begins with a fixed character is searched for many times faster.
PLACES = re.compile(r"/(?:(?<![\w.]/)(?:work|tmp/w)(?:/|\b)|(?<!/\d/)home/\w+/|root/\.)")
REGISTRIES = (
    *("artifactory", "nexus", "jfrog", "devpi", "pypi.org", "pythonhosted"),
    *("docker.io", "ghcr.io", "quay.io"),
)

QUESTION = re.compile(r"(?:What|Which|Who|Whom|Whose|Whether|How|Where|When|Why)\b")

# What makes TLS contexts of Python's own kind for clients.
CLIENT_CONTEXTS = {
    "create_default_context",
    "_create_unverified_context",
    "_create_default_https_context",
    "get_server_certificate",
    "PROTOCOL_TLS",
    "PROTOCOL_TLS_CLIENT",
}

# Generated from the route table; they grow with the API.
GENERATED_SDK = ("sdk/inputs.py", "sdk/resources/", "sdk/views/")
# The SDK imports nothing of the rest.
# The last verifies no chain: it compares a certificate's digest.
TLS_CONTEXT_MODULES = (
    "sdk/connection.py",
    "shared/transport/client_tls.py",
    "vault/vsphere/tls.py",
)

# Modules that nothing imports: a process begins there, or a test reaches them by name.
ENTRY_POINTS = {
    "agent.__main__",
    "agent.browse.guest.main",
    # The names by which agents of release 0.4 start processes.
    "agent.certificate_request",
    "agent.relay_dial",
    "agent.relay_serve",
    "agent.libvirt.storage.ceph_worker",
    "agent.relay.own_certificate",
    "agent.relay.receive_files",
    "agent.relay.serve_export",
    "agent.relay.spare",
    "controlplane.__main__",
    "controlplane.cli.kubernetes.__main__",
    "controlplane.cli.main",
    "controlplane.cli.start",
    "controlplane.features.clouds.providers.worker",
    "novacron_watchdog.__main__",
    "controlplane.images.oci.converter",
    "vault.__main__",
    "vault.clouds.__main__",
    "vault.engine.run",
    "vault.vsphere.__main__",
    # A vault sends the first to an import source, where it loads the second.
    "vault.importer.loader",
    "vault.importer.main",
}
# These import commands and features by the names that they spell, and only the needed ones.
COMMAND_TABLE = "controlplane/cli/main.py"
FEATURE_TABLE = "controlplane/features/installed.py"
# What only the simulation and the simulated demo run on is alive through these.
SIMULATIONS = ("tests/lab", "tests/sim")

# Functions that lie deeper, each with why it is clearer so.
DEEP: dict[tuple[str, str], str] = {
    ("controlplane/store/etcd_watch.py", "watch"): "a loop over streams, answers and batches",
}


def for_every(found: Sequence[str]) -> Callable[[Callable[[str], None]], Callable[[], None]]:
    """Turn a rule for one file into one test of all, which names each file that breaks it."""

    def test_of(rule: Callable[[str], None]) -> Callable[[], None]:
        def test() -> None:
            assert found
            broken = {}
            for file in found:
                try:
                    rule(file)
                except AssertionError as fault:
                    broken[file] = str(fault)
            assert broken == {}

        return test

    return test_of


@for_every(ALL)
def test_a_module_says_what_it_is(file: str) -> None:
    opening = outline(file).docstring
    assert opening, "a module opens with what it does"
    assert QUESTION.match(opening) is None, "its first sentence says so, subject or verb first"


@for_every(ALL)
def test_a_module_is_not_too_long(file: str) -> None:
    lines = text(file).splitlines()

    assert len(lines) <= MODULE_LINES_MAX or file.startswith(GENERATED_SDK)
    assert [line for line in lines if len(line) > LINE_COLUMNS_MAX] == []


@for_every(ALL)
def test_functions_are_short(file: str) -> None:
    long = {name: lines for name, lines in outline(file).functions if lines > FUNCTION_LINES_MAX}

    # A method of the SDK has two lines for each field of its request.
    assert long == {} or file.startswith(GENERATED_SDK)


@for_every(CODE)
def test_functions_are_flat(file: str) -> None:
    deep = {(file, each.name) for each in functions(file) if depth(each.body) > NESTING_MAX}

    assert deep == {known for known in DEEP if known[0] == file}


BLOCKS = (ast.If, ast.For, ast.AsyncFor, ast.While, ast.With, ast.AsyncWith, ast.Try, ast.TryStar)


def depth(body: list[ast.stmt]) -> int:
    """Return how deep blocks lie within one another; an ``elif`` lies beside its ``if``."""
    deepest = 0
    for statement in body:
        if isinstance(statement, BLOCKS):
            deepest = max(deepest, *(level + depth(part) for level, part in _parts(statement)))
    return deepest


def _parts(block: ast.stmt) -> Iterator[tuple[int, list[ast.stmt]]]:
    """Yield the bodies of a block, and how much deeper each of them lies."""
    for name in ("body", "orelse", "finalbody"):
        part = getattr(block, name, [])
        is_elif = name == "orelse" and len(part) == 1 and isinstance(part[0], ast.If)
        yield 0 if is_elif else 1, part
    for handler in getattr(block, "handlers", []):
        yield 1, handler.body


@for_every(ALL)
def test_a_module_is_named_for_what_it_owns(file: str) -> None:
    own = {"helper", "helpers"} if ABOUT_HELPERS.search(file) else set()

    assert not words(Path(file).stem) & BANNED_NAMES - own


@for_every(ALL)
def test_file_has_no_mark_of_unfinished_work(file: str) -> None:
    assert UNFINISHED.findall(text(file)) == []


@for_every([file for file in CODE if "/cli/" not in file])
def test_only_the_command_line_prints(file: str) -> None:
    printing = [
        found.lineno
        for found in nodes(file)
        if isinstance(found, ast.Call)
        and isinstance(found.func, ast.Name)
        and found.func.id in ("print", "breakpoint")
    ]

    assert printing == []


@for_every([file for file in CODE if file not in TLS_CONTEXT_MODULES])
def test_client_tls_contexts_are_made_in_one_module(file: str) -> None:
    """Python's own ones refuse home-made CAs from 3.13 on."""
    used = {found.attr for found in nodes(file) if isinstance(found, ast.Attribute)}
    used |= {
        name.name
        for found in nodes(file)
        if isinstance(found, ast.ImportFrom)
        for name in found.names
    }

    assert used & CLIENT_CONTEXTS == set()


@for_every(CODE)
def test_no_module_rewrites_functions_or_hides_modules(file: str) -> None:
    """Such a patch breaks a library that is imported later, perhaps at a feature's first use."""
    assert re.findall(r"\.__code__ = |sys\.modules\[.*\] = ", text(file)) == []


def every_text() -> list[str]:
    found = [path for pattern in TOP_LEVEL_TEXT for path in ROOT.glob(pattern)]
    for folder in ("docs", "systemd", "ansible"):
        inside = (ROOT / folder).rglob("*")
        found += [path for path in inside if path.is_file() and path.suffix not in BINARY]
    others = [path for path in (ROOT / "dev", ROOT / ".ci" / "run") if path.exists()]
    return [*ALL, *sorted(str(path.relative_to(ROOT)) for path in [*found, *others])]


@for_every(every_text())
def test_no_trace_of_a_machine_or_a_registry(file: str) -> None:
    content = text(file)

    assert PLACES.findall(content) == []
    if file != "tests/test_tidy.py":
        lowercase = content.lower()
        named = [re.escape(name) for name in REGISTRIES if name in lowercase]
        assert [name for name in named if re.search(rf"\b{name}\b", lowercase)] == []


def test_no_folder_has_too_many_modules() -> None:
    folders = Counter(
        Path(file).parent
        for file in ALL
        if not file.endswith("__init__.py") and not file.startswith(GENERATED_SDK)
    )

    assert {folder: count for folder, count in folders.items() if count > FOLDER_MODULES_MAX} == {}


@for_every(files("tests"))
def test_no_module_imports_a_test_module(file: str) -> None:
    """What several tests use belongs in ``tests/worlds``, or in the harness of its suite."""
    assert [name for name in imports(file) if re.match(r"tests\.(\w+\.)*test_", name)] == []


@pytest.mark.skipif(RECORDING_VARIABLE in os.environ, reason="this run records the times")
def test_every_test_module_has_a_recorded_time() -> None:
    """CI decides by these times what fits into its budget, and when a test hangs."""
    assert untimed_targets(ROOT) == [], (
        "record them: ./dev test --untimed --record-times, or without root: "
        ".cache/venv/bin/python -m tests.suite --untimed --record-times"
    )


def test_no_module_is_dead() -> None:
    """Everything is imported by other code, or is where a process begins."""
    users = [*CODE, *files(*SIMULATIONS)]
    imported = {name for file in users for name in imports(file) if name != module_name(file)}
    imported |= {f"controlplane.cli.{name}" for name in spelled(COMMAND_TABLE)}
    imported |= {f"controlplane.features.{name}.feature" for name in spelled(FEATURE_TABLE)}
    modules = {module_name(file) for file in CODE if not file.endswith("__init__.py")}

    assert modules - imported - ENTRY_POINTS == set()


def spelled(file: str) -> set[str]:
    """Return all texts in a file."""
    return {
        found.value
        for found in nodes(file)
        if isinstance(found, ast.Constant) and isinstance(found.value, str)
    }


def test_the_collection_is_of_this_version() -> None:
    places = {
        "ansible/galaxy.yml": "version",
        "ansible/roles/release/vars/main.yml": "release_collection",
        **{
            f"ansible/inventories/{size}/group_vars/all.yml": "novacron_version"
            for size in ("one", "two", "three", "thirty")
        },
    }
    for file, key in places.items():
        assert f"\n{key}: {VERSION}\n" in text(file), file
