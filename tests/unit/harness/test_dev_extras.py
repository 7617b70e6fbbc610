"""`./dev` installs what its commands import: a fresh clone has nothing else."""

from __future__ import annotations

import re
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import packages_distributions

import pytest

from tests.source_tree import PACKAGES, files, imports, module_name, modules, text

DEPENDENCIES = tomllib.loads(text("pyproject.toml"))["project"]
OURS = (*PACKAGES, "tests")
FILES = {module_name(file): file for file in files(*OURS)}


def commands() -> Iterator[tuple[str, str]]:
    """Return each program that `./dev` starts, with each set of extras it may have by then."""
    for arm in text("dev").split(";;"):
        started = re.search(r"-m (tests\.\w+)", arm)
        if started is not None:
            for extras in re.findall(r"^ *need_python (.+)$", arm, re.M):
                yield started[1], extras


@pytest.mark.parametrize(("program", "extras"), tuple(commands()))
def test_a_command_has_all_that_it_imports(program: str, extras: str) -> None:
    needed = imported_by(f"{program}.__main__")
    brought = {name for extra in extras.split() for name in distributions(extra)}

    assert "msgspec" in needed
    assert needed - brought - distributions("") == set()


def imported_by(program: str) -> set[str]:
    """Return the distributions of all that a module, and what it imports of ours, imports."""
    owners = packages_distributions()
    seen, to_read, found = set[str](), {program}, set[str]()
    while to_read:
        module = to_read.pop()
        seen.add(module)
        if module in FILES:
            to_read |= {name for name in imports(FILES[module]) if name in modules()} - seen
            others = {name.split(".")[0] for name in imports(FILES[module])}
            found |= others - set(sys.stdlib_module_names) - set(OURS)
    return {normal(owners[name][0]) for name in found}


def distributions(extra: str) -> set[str]:
    """Return what an extra of the project installs, or, without a name, what is always there."""
    named = DEPENDENCIES["optional-dependencies"][extra] if extra else DEPENDENCIES["dependencies"]
    found = set[str]()
    for requirement in named:
        own = re.match(r"novacron\[(.+)\]$", requirement)
        if own is not None:
            found |= {name for each in own[1].split(",") for name in distributions(each)}
        else:
            found.add(normal(requirement.partition("==")[0]))
    return found


def normal(name: str) -> str:
    return name.lower().replace("_", "-")
