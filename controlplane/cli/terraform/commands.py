"""Implements `novacron terraform`: installs the provider's launcher, and runs the provider."""

from __future__ import annotations

import os
import platform
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

import click

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation, pass_invocation
from shared.runtime import durable_files
from shared.version import VERSION

# The top-level domain is reserved for private use, so nobody can publish under this address.
SOURCE = "novacron.internal/novacron/novacron"
# Lock files hold a checksum of this text and its file name. Any change breaks all of them.
LAUNCHER = b"""#!/bin/sh
command -v novacron >/dev/null || echo "the command novacron is not on PATH"
exec novacron terraform provider
"""
LAUNCHER_NAME = "terraform-provider-novacron"
LAUNCHER_MODE = 0o755
# Go's names of the architectures.
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_INSTALLATION_BLOCK = re.compile(r"^\s*provider_installation\b", re.MULTILINE)
_USAGE = f"""\
terraform {{
  required_providers {{
    novacron = {{ source = "{SOURCE}" }}
  }}
}}"""
_MIRROR = """\
Terraform and OpenTofu search {directory} only if {config} says so.
Add to its block provider_installation:

  filesystem_mirror {{
    path    = "{directory}"
    include = ["{source}"]
  }}

If it has a block direct or network_mirror, add to that: exclude = ["{source}"]"""


@click.group()
def terraform() -> None:
    """Install the provider for Terraform and OpenTofu."""


@terraform.command()
@click.option(
    "--dir",
    "mirror",
    type=click.Path(file_okay=False, path_type=Path),
    help="Install into this filesystem mirror, for `terraform init -plugin-dir`.",
)
@pass_invocation
def install(invocation: Invocation, mirror: Path | None) -> None:
    """Install this release's provider where `terraform init` and `tofu init` find it.

    Nothing is downloaded: the provider is a launcher for this command.
    """
    environ, terminal = invocation.environ, invocation.terminal
    directory = (mirror or _implied_mirror(environ)).absolute()
    machine = platform.machine()
    target = directory / SOURCE / VERSION / f"{sys.platform}_{_ARCHITECTURES.get(machine, machine)}"
    target.mkdir(parents=True, exist_ok=True)
    durable_files.replace(target / LAUNCHER_NAME, LAUNCHER, LAUNCHER_MODE)
    terminal.tell(f"Installed the provider {VERSION} in {directory}. Use it with:\n")
    terminal.print(_USAGE)
    for config in [] if mirror else _configs_without(directory, environ):
        terminal.tell("\n" + _MIRROR.format(directory=directory, config=config, source=SOURCE))
    if shutil.which("novacron", path=environ.get("PATH", "")) is None:
        terminal.tell("\nwarning: the provider runs the command novacron, which is not on PATH")


@terraform.command(hidden=True)
@pass_invocation
def provider(invocation: Invocation) -> None:
    """Run the provider. Terraform starts this command."""
    try:
        from controlplane.cli.terraform.plugin_server import serve
        from controlplane.cli.terraform.provider import Provider
    except ModuleNotFoundError as error:
        hint = "python3 -m pip install 'novacron[cli]'"
        raise CliError(f"the Python package {error.name!r} is not installed", hint) from error
    plugin = Provider(invocation)
    was_ended = serve(
        plugin.methods(), plugin.stopping.set, invocation.environ, invocation.terminal
    )
    # After a second Ctrl-C, Terraform ends its plugins without saving its state.
    if was_ended and not plugin.stopping.is_set():
        plugin.journal.close()
    # Threads may still wait for the API, and nobody is left to take their results.
    os._exit(0)


def _home(environ: Mapping[str, str]) -> Path:
    return Path(environ.get("HOME", "/"))


def _implied_mirror(environ: Mapping[str, str]) -> Path:
    """Return a directory that both programs search without any configuration.

    Creating ``~/.terraform.d`` would hide OpenTofu's own settings below ``XDG_CONFIG_HOME``.
    """
    data = environ.get("XDG_DATA_HOME") or _home(environ) / ".local/share"
    return Path(data) / "terraform/plugins"


def _configs_without(directory: Path, environ: Mapping[str, str]) -> list[Path]:
    """Return the CLI configurations that replace the implied mirrors, and omit ``directory``."""
    home = _home(environ)
    tofu = Path(environ.get("XDG_CONFIG_HOME") or home / ".config") / "opentofu"
    if chosen := environ.get("TF_CLI_CONFIG_FILE"):
        candidates = [Path(chosen)]
    else:
        candidates = [home / ".terraformrc", home / ".tofurc", tofu / "tofurc"]
        candidates += [*(home / ".terraform.d").glob("*.tfrc"), *tofu.glob("*.tfrc")]
    texts = {path: path.read_text(errors="replace") for path in candidates if path.is_file()}
    return [
        path
        for path, text in texts.items()
        if _INSTALLATION_BLOCK.search(text) and f'"{directory}"' not in text
    ]
