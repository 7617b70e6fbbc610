"""Finds the test modules that concern a set of changed files.

A test module concerns a changed file if

1. it is that file, or imports it, directly or through other modules below `tests/`. For product
   code only a direct import counts: nearly every test reaches all of it through some helper;
2. its path has a word of the file's name or folders: `controlplane/sagas/migrate.py` selects
   `tests/system/migration/test_migration_faults.py` and `tests/sim/migration/test_migration.py`; or
3. `BY_PATH` says so.

If these select nothing for a Python module, its importers count as changed instead. `ALWAYS` runs
after any change.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Collection, Iterable, Iterator
from fnmatch import fnmatch
from functools import cached_property
from pathlib import Path, PurePosixPath

from tests.source_tree import PACKAGES

# The rules of the source tree, and the generated pages.
ALWAYS = ("tests/test_*", "tests/reference/*")
# Dependencies that neither imports nor names show: a changed file, and the modules that it selects.
BY_PATH = {
    "pyproject.toml": ("*",),
    "tests/conftest.py": ("*",),
    "dev": ("*/test_dev_*", "*/test_suite_*"),
    ".python-version": ("*/test_dev*",),
    ".ci/*": ("*/test_suite_*",),
    "docs/*": ("*manual*", "*examples*", "*/test_proxies.py"),
    "ansible/*": ("*/test_site*", "*role*"),
    "ansible/plugins/module_utils/interfaces/*": ("tests/unit/interfaces/*",),
    "packaging/*": ("*/test_package.py",),
    "systemd/*": ("*/test_site*", "tests/release/*"),
    "standalone/*": ("*/test_up*",),
    "agent/libvirt/*": ("tests/contract/*",),
    "agent/browse/guest/*": ("tests/contract/files/*",),
    "agent/containers/*initrd*": ("tests/contract/files/*",),
    "controlplane/*sagas*": ("tests/sim/test_sagas.py",),
    "tests/data/previous_release/*": ("*previous*", "*upgrade*", "*skew*", "*/test_site*"),
    "tests/data/*.cluster": ("*scheduler*",),
    "tests/data/stored/*": ("*/test_ledger.py", "*/test_recovery.py"),
    # The seeds of the simulation run all of these, under faults.
    **dict.fromkeys(
        ("agent/*.py", "controlplane/*.py", "shared/*.py"), ("tests/sim/test_simulation.py",)
    ),
}
# Words that say nothing about a file's subject, then the layers that every subject has.
COMMON_WORDS = (
    "agent and app controlplane core data features init main own shared static test the unit vms "
    "checks commands reconcilers routes sagas schemas services"
)
# What CI takes for the commits that it is asked about: those of this many hours before the last.
RECENT_HOURS = 6

_IMPORT = re.compile(r"^ *from ([\w.]+) import (?:\(([^)]*)\)|(.*))", re.MULTILINE)


class GitError(Exception):
    """git could not compare the tree with a revision."""


def changed_files(root: Path, revision: str) -> list[str]:
    """Return the files that differ from a revision, also uncommitted and deleted ones."""
    tracked = _git(root, "diff", "-z", "--name-only", "--no-renames", revision, "--")
    untracked = _git(root, "ls-files", "-z", "--others", "--exclude-standard")
    return sorted(set((tracked + untracked).split("\0")) - {""})


def head_commit(root: Path) -> str:
    return _git(root, "rev-parse", "HEAD").strip()


def before_recent_commits(root: Path) -> str:
    """Return the newest commit that is not recent, or else the first one."""
    last = int(_git(root, "log", "-1", "--format=%ct"))
    older = _git(root, "rev-list", "-1", f"--min-age={last - RECENT_HOURS * 3600}", "HEAD")
    return (older or _git(root, "rev-list", "--max-parents=0", "HEAD")).split()[0]


def concerned_modules(root: Path, changed: Collection[str], modules: list[str]) -> list[str]:
    """Return those of ``modules`` that concern the changed files."""
    rule = _Rule(root, modules)
    selected = set(rule.matching(ALWAYS)) if changed else set()
    for file in changed:
        selected |= rule.select(file)
        for pattern, patterns in BY_PATH.items():
            if fnmatch(file, pattern):
                selected.update(rule.matching(patterns))
    return [module for module in modules if module in selected]


class _Rule:
    def __init__(self, root: Path, modules: list[str]) -> None:
        self._root = root
        self._words = {module: _words(module) for module in modules}

    def matching(self, patterns: Iterable[str]) -> Iterator[str]:
        return (name for pattern in patterns for name in self._words if fnmatch(name, pattern))

    def select(self, file: str) -> set[str]:
        """Apply rules 1 and 2, going up through a module's importers until they select a test."""
        files, seen = {file}, set[str]()
        while files:
            selected = {
                module
                for name in files
                for module in (*self._by_import(name), *self._by_name(name))
                if module in self._words
            }
            if selected:
                return selected
            seen |= files
            files = {user for name in files for user in self._importers.get(name, ())} - seen
        return set()

    def _by_import(self, file: str) -> set[str]:
        if not file.startswith("tests/"):
            return self._importers.get(file, set())
        found, pending = set[str](), {file}
        while pending:
            found |= pending
            pending = {user for name in pending for user in self._importers.get(name, ())} - found
        # pytest imports a conftest.py for all modules of its folder.
        folders = [name.replace("conftest.py", "*") for name in found if "/conftest.py" in name]
        return found | set(self.matching(folders))

    def _by_name(self, file: str) -> list[str]:
        if file.startswith("docs/") or (file.startswith("tests/") and file.endswith(".py")):
            return []
        words = _words(file)
        return [module for module, own in self._words.items() if own & words]

    @cached_property
    def _importers(self) -> dict[str, set[str]]:
        """Map each imported file, also a deleted one, to the files that import it."""
        importers: dict[str, set[str]] = {}
        for folder in (*PACKAGES, "tests"):
            for path in (self._root / folder).rglob("*.py"):
                # Ten times as fast as parsing; our own modules are imported only with `from`.
                for package, enclosed, plain in _IMPORT.findall(path.read_text()):
                    stem = package.replace(".", "/")
                    names = ("__init__", *re.findall(r"\w+", enclosed or plain))
                    for file in (f"{stem}.py", *(f"{stem}/{name}.py" for name in names)):
                        importers.setdefault(file, set()).add(str(path.relative_to(self._root)))
        return importers


def _words(file: str) -> set[str]:
    """Return the word stems of a path: `migrate`, `migration` and `migrations` are one."""
    return _stems(str(PurePosixPath(file).with_suffix(""))) - _stems(COMMON_WORDS)


def _stems(text: str) -> set[str]:
    words = re.findall(r"[a-z]{3,}", text.lower())
    return {re.sub(r"(?<=\w{3})(ions?|ing|ed|es|e|s)$", "", word) for word in words}


def _git(root: Path, *arguments: str) -> str:
    try:
        done = subprocess.run(
            ["git", *arguments], cwd=root, check=False, capture_output=True, text=True
        )
    except FileNotFoundError:
        raise GitError("git is not installed") from None
    if done.returncode != 0:
        raise GitError(done.stderr.strip())
    return done.stdout
