"""Runs ``novacron-kubernetes``, which has its API key from the environment."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from functools import cached_property

import click

from controlplane.cli.kubernetes.commands import kubernetes
from sdk.client import Client
from sdk.errors import ClientError
from sdk.transport import Transport


class _Terminal:
    def print(self, text: str) -> None:
        click.echo(text)

    def tell(self, text: str) -> None:
        click.echo(text, err=True)


class _Caller:
    def __init__(self, environ: Mapping[str, str]) -> None:
        self.environ = environ
        self.terminal = _Terminal()

    @cached_property
    def transport(self) -> Transport:
        return Client.from_environment(self.environ).transport


def main() -> None:
    try:
        kubernetes.main(prog_name="novacron-kubernetes", obj=_Caller(os.environ))
    except ClientError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
