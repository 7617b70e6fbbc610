"""Makes the template that clusters for a trial begin with, for VMs made in the web console."""

from __future__ import annotations

from controlplane.cli.core.client import Client, path_of

TEMPLATE = {
    "name": "tiny",
    "description": "Minimal test VM that prints a counter on its serial console",
    "spec": {
        "vcpus": 1,
        "memory_mib": 192,
        "boot": {"kernel": "tiny-kernel", "initrd": "tiny-initrd", "cmdline": "console=ttyS0"},
    },
}


def make_first_template(client: Client) -> None:
    """Make the template for VMs with the small guest of simulated and test nodes.

    Raises CliError.
    """
    client.post(path_of("templates"), TEMPLATE)
