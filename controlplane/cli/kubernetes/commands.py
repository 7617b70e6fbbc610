"""Implements `novacron kubernetes`, which is also the program ``novacron-kubernetes``."""

from __future__ import annotations

import contextlib
import logging
import re
import signal
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Protocol, TypeVar

import click
import msgspec
import yaml

from controlplane.cli.kubernetes.checks import find_problems
from controlplane.cli.kubernetes.controller import Loop, reconcilers_for, serve
from controlplane.cli.kubernetes.kube_api import KubeApi
from controlplane.cli.kubernetes.kubeconfig import find_access
from controlplane.cli.kubernetes.lease import Lease
from controlplane.cli.kubernetes.manifests import manifests_for
from controlplane.cli.kubernetes.names import Settings
from controlplane.cli.kubernetes.tenant import Tenant
from sdk.errors import ClientError
from sdk.transport import ALL_CELLS, Transport

Command = TypeVar("Command", bound=Callable[..., Any])

# The security group's name, which is 11 characters longer, may have 63.
NAME_CHARS_MAX = 52
_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")


class Terminal(Protocol):
    def print(self, text: str) -> None: ...

    def tell(self, text: str) -> None:
        """Write a line to the standard error."""
        ...


class Caller(Protocol):
    """What the commands get from either program."""

    @property
    def environ(self) -> Mapping[str, str]: ...

    @property
    def terminal(self) -> Terminal: ...

    @property
    def transport(self) -> Transport: ...


def _names(limit: int) -> Callable[[click.Context, click.Parameter, Any], Any]:
    def check(_: click.Context, __: click.Parameter, value: Any) -> Any:
        for name in [value] if isinstance(value, str) else value or ():
            if not _LABEL.fullmatch(name) or len(name) > limit:
                rule = f"at most {limit} lowercase letters, digits and inner hyphens"
                raise click.BadParameter(f"{name!r} is not valid: use {rule}")
        return tuple(dict.fromkeys(value)) if isinstance(value, tuple) else value

    return check


def _labels(_: click.Context, __: click.Parameter, pairs: tuple[str, ...]) -> dict[str, str]:
    if invalid := [pair for pair in pairs if "=" not in pair[1:]]:
        raise click.BadParameter(f"{', '.join(invalid)}: write KEY=VALUE")
    return {key: value for key, _equals, value in (pair.partition("=") for pair in pairs)}


def _cluster_options(command: Command) -> Command:
    command = click.option(
        "--namespace",
        "namespaces",
        metavar="NAME",
        multiple=True,
        callback=_names(63),
        help="Serve the custom resources of this namespace; can be repeated.",
    )(command)
    return click.option(
        "--name",
        required=True,
        metavar="NAME",
        callback=_names(NAME_CHARS_MAX),
        help="The Kubernetes cluster, whose VMs have the label kubernetes=NAME.",
    )(command)


def _controller_options(command: Command) -> Command:
    options = (
        click.option(
            "--outside",
            metavar="NETWORK",
            callback=lambda _, __, name: "".join((name or "").split()),
            help="Allocate the addresses of Services in this outside network.",
        ),
        click.option("--router", metavar="NAME", help="The nodes' router, if there are several."),
        click.option(
            "--backend-label",
            "backend_labels",
            metavar="KEY=VALUE",
            multiple=True,
            callback=_labels,
            help="Lead Services only to the VMs that also have this label; can be repeated.",
        ),
        click.option(
            "--kubeconfig",
            type=click.Path(exists=True, dir_okay=False, path_type=Path),
            help="By default that of kubectl, or else the pod's service account.",
        ),
        click.option("--kube-context", metavar="NAME", help="Use this context of the kubeconfig."),
    )
    for option in reversed(options):
        command = option(command)
    return _cluster_options(command)


@contextlib.contextmanager
def _connected(caller: Caller, options: dict[str, Any]) -> Iterator[tuple[Settings, KubeApi]]:
    if ALL_CELLS in (caller.transport.cell, caller.transport.tenant):
        raise click.UsageError("the controller works in one tenant of one cell")
    file, context = options.pop("kubeconfig"), options.pop("kube_context") or ""
    settings = Settings(**{name: value for name, value in options.items() if value})
    with contextlib.closing(KubeApi(find_access(file, context, caller.environ))) as kube:
        yield settings, kube


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def kubernetes() -> None:
    """Give a Kubernetes cluster load balancers, node lifecycle and custom resources."""


@kubernetes.command()
@_cluster_options
@click.pass_obj
def manifests(caller: Caller, name: str, namespaces: tuple[str, ...]) -> None:
    """Print the CRDs, the Lease and the RBAC rules, for `kubectl apply -f -`."""
    found = list(manifests_for(Settings(name=name, namespaces=namespaces)))
    # By way of JSON, so that the YAML has neither tuples nor aliases.
    documents = msgspec.json.decode(msgspec.json.encode(found))
    caller.terminal.print(yaml.safe_dump_all(documents, sort_keys=False).rstrip())


@kubernetes.command()
@_controller_options
@click.pass_obj
def check(caller: Caller, /, **options: Any) -> None:
    """Name the permissions and objects that the controller lacks, on both sides."""
    with _connected(caller, options) as (settings, kube):
        errors, warnings = find_problems(settings, kube, Tenant(caller.transport))
    for warning in warnings:
        caller.terminal.tell(f"warning: {warning}")
    if errors:
        raise ClientError("\n  ".join(("the controller cannot work:", *errors)))
    caller.terminal.print("the controller has all permissions")


@kubernetes.command()
@_controller_options
@click.option("--dry-run", is_flag=True, help="Print the changes of one pass, and end.")
@click.pass_obj
def run(caller: Caller, /, dry_run: bool, **options: Any) -> None:
    """Run the controller. Of several with the same --name, one is active at a time."""
    with _connected(caller, options) as (settings, kube):
        if dry_run:
            changes: list[str] = []
            for reconciler in reconcilers_for(settings):
                Loop(reconciler, kube, caller.transport, lambda: None).dry_run(changes.append)
            caller.terminal.print("\n".join(changes) or "no changes")
            return
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
        stop = threading.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            # In a thread, since the signal may come while this one holds the event's lock.
            signal.signal(number, lambda *_: threading.Thread(target=stop.set).start())
        serve(settings, kube, caller.transport, Lease(kube.access, settings), stop)
