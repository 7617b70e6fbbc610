"""Starts `novacron`, or names the packages to install if some are missing."""

from __future__ import annotations

import sys


def main() -> None:
    """Run the command line of this process."""
    try:
        from controlplane.cli.main import main as run
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("controlplane"):
            raise
        sys.exit(
            f"novacron: the Python package {error.name!r} is not installed\n"
            "  try: python3 -m pip install 'novacron[cli]' (only this command), "
            "or 'novacron[node]' (a single-node cluster on this machine)"
        )
    run()
