"""Implements `novacron cluster settings`: the defaults for all VMs, and the cluster's limits."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format
from sdk.views.cluster import LimitGroup, LimitView, SettingsView

PATH = f"{BASE}/cluster/settings"
# The settings that are lists; commas part their values.
LISTS = ("rebalance.at", "rebalance.days")

# The part, the name and the value of a setting.
Limit = tuple[str, str, float | str | list[str] | None]


class CpuGroupOption(click.ParamType[dict[str, Any]]):
    """``label=value[,label=value…]:model``."""

    name = "label=value:model"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> dict[str, Any]:
        if isinstance(value, dict):
            return value
        labels, colon, model = str(value).rpartition(":")
        pairs = [each.partition("=") for each in labels.split(",")]
        if not colon or not model or not all(key and equals for key, equals, _ in pairs):
            self.fail(f"{value!r} is not of the form {self.name}", param, ctx)
        return {"node_labels": {key: text for key, _, text in pairs}, "model": model}


class LimitGroupOption(click.ParamType[dict[str, Any]]):
    """``label=value[,label=value…]:limit=value[,limit=value…]``."""

    name = "label=value:limit=value"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> dict[str, Any]:
        if isinstance(value, dict):
            return value
        sides = [[each.partition("=") for each in side.split(",")] for side in value.split(":")]
        if len(sides) != 2 or not all(key and text for side in sides for key, _, text in side):
            self.fail(f"{value!r} is not of the form {self.name}", param, ctx)
        labels, limits = ({key: text for key, _, text in side} for side in sides)
        numbers = {key.removeprefix("scheduler."): _number_or_text(limits[key]) for key in limits}
        return {**numbers, "node_labels": labels}


class LimitOption(click.ParamType[Limit]):
    """``part.name=value``; without a value the default counts again."""

    name = "name=value"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Limit:
        if isinstance(value, tuple):
            return value
        path, equals, text = str(value).partition("=")
        part, dot, name = path.partition(".")
        if not equals or not dot or not name:
            self.fail(f"{value!r} is not of the form node_loss.off_after_s=60", param, ctx)
        if text and path in LISTS:
            return part, name, [each.strip() for each in text.split(",")]
        return part, name, _number_or_text(text) if text else None


def _number_or_text(text: str) -> float | str:
    """Return a number if the text is one; the API says what a limit can be."""
    try:
        number = float(text)
    except ValueError:
        return text
    return int(number) if number.is_integer() else number


@click.command()
@click.option(
    "--set",
    "limits",
    type=LimitOption(),
    multiple=True,
    help="Change a setting, such as node_loss.off_after_s=60, "
    "scheduler.policy=pack or rebalance.days=saturday,sunday; NAME= restores its default.",
)
@click.option(
    "--cpu-model",
    metavar="MODEL",
    help="Guest CPU model, applied at each VM's next start; "
    "auto selects the best model that all nodes support.",
)
@click.option(
    "--cpu-group",
    "groups",
    type=CpuGroupOption(),
    multiple=True,
    help="Use another model on nodes with these labels; replaces all existing groups.",
)
@click.option(
    "--no-cpu-groups", is_flag=True, help="Remove all groups: use one model on all nodes."
)
@click.option(
    "--limit-group",
    "limit_groups",
    type=LimitGroupOption(),
    multiple=True,
    help="Use other limits on nodes with these labels, such as rack=new:cpu_overcommit=2; replaces "
    "all existing groups.",
)
@click.option("--no-limit-groups", is_flag=True, help="Use the same limits on all nodes.")
@click.option(
    "--public-url",
    metavar="URL",
    help="The URL at which users reach the cluster, such as https://cloud.example.com. "
    "Used for links, consoles, single sign-on and alerts.",
)
@click.option("--no-public-url", is_flag=True, help="Use each replica's own URL again.")
@click.option(
    "--trusted-proxy",
    "proxies",
    metavar="ADDRESS",
    multiple=True,
    help="Take the client's address from X-Forwarded-For in requests from this address or subnet; "
    "replaces all existing ones.",
)
@click.option("--no-trusted-proxies", is_flag=True, help="Ignore X-Forwarded-For in all requests.")
@click.option(
    "--webhook-host",
    "webhook_hosts",
    metavar="HOST",
    multiple=True,
    help="Allow tenant webhooks to this host, such as hooks.example.com:8443 or '*.example.com'; "
    "replaces all existing ones.",
)
@click.option("--no-webhook-hosts", is_flag=True, help="Allow no hosts for tenant webhooks.")
@output_option
@pass_invocation
def settings(
    invocation: Invocation,
    limits: tuple[Limit, ...],
    cpu_model: str | None,
    groups: tuple[dict[str, Any], ...],
    no_cpu_groups: bool,
    limit_groups: tuple[dict[str, Any], ...],
    no_limit_groups: bool,
    public_url: str | None,
    no_public_url: bool,
    proxies: tuple[str, ...],
    no_trusted_proxies: bool,
    webhook_hosts: tuple[str, ...],
    no_webhook_hosts: bool,
    form: str | None,
) -> None:
    """Show or change the cluster's settings. Running guests are not affected."""
    output = invocation.output(form)
    changes: dict[str, Any] = {} if cpu_model is None else {"cpu_model": cpu_model}
    if groups or no_cpu_groups:
        changes["cpu_groups"] = list(groups)
    for part, name, value in limits:
        changes.setdefault(part, {})[name] = value
    if limit_groups or no_limit_groups:
        changes.setdefault("scheduler", {})["groups"] = list(limit_groups)
    if public_url is not None and no_public_url:
        raise click.UsageError("specify either --public-url or --no-public-url")
    if proxies and no_trusted_proxies:
        raise click.UsageError("specify either --trusted-proxy or --no-trusted-proxies")
    if public_url is not None or no_public_url:
        changes.setdefault("proxy", {})["public_url"] = public_url
    if proxies or no_trusted_proxies:
        changes.setdefault("proxy", {})["trusted_proxies"] = list(proxies)
    if webhook_hosts and no_webhook_hosts:
        raise click.UsageError("specify either --webhook-host or --no-webhook-hosts")
    if webhook_hosts or no_webhook_hosts:
        changes.setdefault("webhooks", {})["hosts"] = list(webhook_hosts)
    client = invocation.client
    answer = client.patch(PATH, changes) if changes else client.get(PATH)
    if output.form is Format.JSON:
        output.json(answer.body)
    else:
        output.description(_fields(answer.decode(SettingsView)))


def _fields(seen: SettingsView) -> list[tuple[str, str]]:
    groups = [f"{out.labels(group.node_labels)}: {group.model}" for group in seen.cpu_groups]
    restarts = [f"{restart.name}: {restart.gains}" for restart in seen.restarts]
    if seen.restart_count > len(restarts):
        restarts.append(f"and {seen.restart_count - len(restarts)} more")
    return [
        ("CPU model", seen.cpu_model or "qemu64 (no model is set)"),
        ("CPU groups", "\n".join(groups) or out.NOTHING),
        ("CPU baseline", seen.cpu_baseline),
        ("Incompatible nodes", ", ".join(seen.cpu_lacking) or out.NOTHING),
        ("After a restart", "\n".join(restarts) or out.NOTHING),
        ("Public URL", seen.public_url or out.NOTHING),
        ("Trusted proxies", ", ".join(seen.trusted_proxies) or out.NOTHING),
        ("Webhook hosts", ", ".join(seen.webhook_hosts) or out.NOTHING),
        *((limit.name, _limit(limit)) for limit in seen.limits),
        ("scheduler.groups", "\n".join(map(_limit_group, seen.limit_groups)) or out.NOTHING),
    ]


def _limit_group(group: LimitGroup) -> str:
    names = ("cpu_overcommit", "memory_overcommit", "memory_reserve_mib")
    values = ((name, getattr(group, name)) for name in names)
    limits = [f"{name}={_text(value)}" for name, value in values if value is not None]
    return f"{out.labels(group.node_labels)}: {', '.join(limits)}"


def _limit(each: LimitView) -> str:
    changed = "" if each.value == each.default else f" (default {_text(each.default)})"
    return f"{_text(each.value)}{changed}: {each.reason}"


def _text(value: float | str) -> str:
    return (value or out.NOTHING) if isinstance(value, str) else f"{value:g}"
