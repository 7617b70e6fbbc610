"""Tests which modules of the web console may import each other, and that they say their types."""

from __future__ import annotations

import posixpath
import re

from tests.source_tree import ROOT, circles

APP = ROOT / "controlplane" / "console" / "static" / "app"
# Imports when a module is loaded, those of later, and those of types.
IMPORT = re.compile(r"""\b(?:from|import)\s*\(?\s*"(\.[^"]+\.js)\"""")

# The type `any` in a comment, and not the word.
ANY = re.compile(r"(?:\*|//).*(?:[{<(\[:|,]|=>)\s*any\b(?!\s+\w)")
ANY_LINES_MAX = 6

# A folder, and what it may import besides itself and the libraries. The modules beside the folders
# join all parts, so they may import everything.
LAYERS = {
    "core": (),
    "parts": ("core/",),
    "actions": ("core/", "parts/"),
    "console": ("core/", "parts/"),
    "pages": (
        "actions/",
        # How the document of a console is opened.
        "console/window.js",
        "core/",
        "parts/",
    ),
}


def imported_modules(module: str) -> set[str]:
    """Return the console's own modules that a module imports."""
    folder = posixpath.dirname(module)
    found = IMPORT.findall((APP / module).read_text())
    paths = (posixpath.normpath(posixpath.join(folder, path)) for path in found)
    return {path for path in paths if not path.startswith("../")}


MODULES = {
    name: imported_modules(name)
    for name in sorted(path.relative_to(APP).as_posix() for path in APP.rglob("*.js"))
}


def test_console_modules_import_only_lower_layers() -> None:
    upward = [
        f"{module} imports {other}"
        for module, others in MODULES.items()
        if "/" in module
        for layer in (module.partition("/")[0],)
        for other in sorted(others)
        if not other.startswith((f"{layer}/", *LAYERS[layer]))
    ]

    assert upward == []


def test_no_console_module_imports_in_a_circle() -> None:
    assert circles(MODULES) == []


def test_imports_of_console_modules_are_found() -> None:
    """Rules that see no imports would always hold."""
    assert {other for others in MODULES.values() for other in others} <= MODULES.keys()
    assert "core/api.js" in MODULES["shell.js"]
    assert "pages/vms.js" in MODULES["pages.js"]


def test_console_modules_hardly_use_the_type_any() -> None:
    """A misspelled field of an answer fails the type check only where its type is known."""
    lines = [
        f"{module}:{number}: {line.strip()}"
        for module in MODULES
        for number, line in enumerate((APP / module).read_text().splitlines(), 1)
        if ANY.search(line)
    ]

    assert len(lines) <= ANY_LINES_MAX, "\n".join(
        (f"{len(lines)} lines say `any`, {ANY_LINES_MAX} may: use a type of api.d.ts", *lines)
    )
