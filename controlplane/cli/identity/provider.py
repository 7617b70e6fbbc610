"""Implements `novacron identity-provider`: where people and programs sign on."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

import click

from controlplane.cli.answers.provider import IdentityProviderView, ProviderSetup, ProviderTestView
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from controlplane.cli.identity.field_errors import naming_options
from controlplane.cli.identity.provider_options import (
    FIXED,
    OPTION_OF_POINTER,
    setting_options,
    settings_of,
)
from controlplane.cli.identity.roles import (
    ROLES,
    cluster_option,
    group_of,
    in_option,
    meant_tenant,
    place_of,
)

COLLECTION = "identity-providers"
_KINDS = {"oidc": "OpenID Connect", "programs": "programs only", "directory": "directory"}
_OPTION_OF_RULE = {"/group": "GROUP", "/role": "ROLE", "/tenant": "--in", "/label": "--label"}

_provider_argument = click.argument("name", metavar="PROVIDER")


@click.group("identity-provider")
def identity_provider() -> None:
    """Let people and programs log in with accounts that they have elsewhere."""


@identity_provider.command("create")
@_provider_argument
@setting_options()
@output_option
@pass_invocation
def create_provider(invocation: Invocation, /, name: str, form: str | None, **options: Any) -> None:
    """Create a provider, print the addresses to register there, and try it.

    \b
    For people:    --issuer URL --client-id ID --client-secret-file FILE
    For programs:  --issuer URL
    A directory:   --ldap URL --base DN

    The client's ID and the subject's claim cannot be changed later. A FILE of - is stdin.
    """
    if (options["issuer"] is None) == (not options["ldap"]):
        raise click.UsageError("give either --issuer, or --ldap for a directory")
    output = invocation.output(form)
    body = {"name": name, **settings_of(options)}
    with naming_options({"/name": "PROVIDER", **OPTION_OF_POINTER}):
        answer = invocation.client.post(path_of(COLLECTION), body)
    created = answer.decode(IdentityProviderView)
    show_created(output, answer, IdentityProviderView, _next_step)
    if output.form is Format.TABLE and (addresses := _to_register(created)):
        output.line("programs ask for:" if created.kind == "programs" else "register these there:")
        output.description(addresses)
    remedy = f"novacron identity-provider set {name} corrects a setting"
    if options["client_id"] is not None:
        remedy += f"; for another client: novacron identity-provider rm {name}"
    _warn_if_failing(invocation, name, "created", remedy)


@identity_provider.command("set")
@_provider_argument
@setting_options(hidden=FIXED)
@yes_option
@output_option
@pass_invocation
def set_provider(
    invocation: Invocation, /, name: str, form: str | None, yes: bool, **options: Any
) -> None:
    """Change a provider, such as its secret, and try it. Its client stays.

    --issuer is for a provider with a new URL and the same subjects: its accounts, rules and trusts
    stay. It asks first, and needs --client-secret-file again.

    --scope and --ldap replace the present ones; --ca '' and --keys-file '' remove theirs. A FILE of
    - is stdin.
    """
    if fixed := [OPTION_OF_POINTER[f"/{each}"] for each in FIXED if options[each] is not None]:
        raise click.UsageError(
            f"{' and '.join(fixed)} cannot be changed, since other people could then get the "
            "accounts: create another provider"
        )
    output, changes = invocation.output(form), settings_of(options)
    if not changes:
        raise click.UsageError("nothing to change: add an option, such as --client-secret-file")
    if "issuer" in changes:
        question = (
            f"Whoever has a subject at {changes['issuer']} gets the account of that subject at "
            f"{name}. Is it the same provider, with the same subjects?"
        )
        confirm(invocation, question, yes=yes)
        changes["same_subjects"] = True
    with naming_options(OPTION_OF_POINTER):
        answer = invocation.client.patch(path_of(COLLECTION, name), changes)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([answer.decode(IdentityProviderView).name])
    else:
        output.line(f"{name} changed")
    if changes.keys() != {"description"}:
        _warn_if_failing(invocation, name, "changed", f"novacron identity-provider show {name}")


@identity_provider.command("test")
@_provider_argument
@output_option
@pass_invocation
def try_provider(invocation: Invocation, name: str, form: str | None) -> None:
    """Let a replica ask a provider now, and print what it finds, or why that fails."""
    output = invocation.output(form)
    answer = _try(invocation, name)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([name])
    else:
        output.line(_findings(name, answer))


@identity_provider.command("grant")
@_provider_argument
@click.argument("group")
@click.argument("role", type=click.Choice(ROLES))
@in_option
@cluster_option
@click.option("--label", metavar="TEXT", help="What the group is, if its name is only an ID.")
@pass_invocation
def grant_role(
    invocation: Invocation,
    name: str,
    group: str,
    role: str,
    tenant: str | None,
    cluster: bool,
    label: str | None,
) -> None:
    """Give a provider's group a role in one tenant, or in the whole cluster.

    It replaces the role that the group had there. Its people have it from their next sign-on.
    """
    where = meant_tenant(invocation, tenant, cluster=cluster)
    body = {"group": group, "role": role, "tenant": where, "label": label}
    with naming_options(_OPTION_OF_RULE):
        invocation.client.post(path_of(COLLECTION, name, "actions", "grant"), body)
    place = where or "the whole cluster"
    invocation.terminal.print(f"group {group} of {name} is {role} in {place}")


@identity_provider.command("revoke")
@_provider_argument
@click.argument("group")
@in_option
@cluster_option
@pass_invocation
def revoke_role(
    invocation: Invocation, name: str, group: str, tenant: str | None, cluster: bool
) -> None:
    """End a group's role in one tenant, or in the whole cluster, also for those logged in."""
    where = meant_tenant(invocation, tenant, cluster=cluster)
    body = {"group": group, "tenant": where}
    with naming_options(_OPTION_OF_RULE):
        invocation.client.post(path_of(COLLECTION, name, "actions", "revoke"), body)
    place = where or "the whole cluster"
    invocation.terminal.print(f"group {group} of {name} has no role in {place}")


@identity_provider.command("unlock")
@_provider_argument
@click.argument("user", metavar="NAME")
@pass_invocation
def unlock_person(invocation: Invocation, name: str, user: str) -> None:
    """End the pause after a person's wrong passwords. NAME is their name at the directory.

    The directory has its own count: further wrong passwords may lock the account there.
    """
    with naming_options({"/user": "NAME"}):
        invocation.client.post(path_of(COLLECTION, name, "actions", "unlock"), {"user": user})
    invocation.terminal.print(f"{user} may log in at {name} again")


def _try(invocation: Invocation, name: str) -> Response:
    return invocation.client.post(path_of(COLLECTION, name, "actions", "test"))


def _findings(name: str, answer: Response) -> str:
    tried = answer.decode(ProviderTestView)
    notes = (f"  {out.printable(note)}" for note in tried.notes)
    return "\n".join((f"replica {tried.replica} has tried {name}:", *notes))


def _warn_if_failing(invocation: Invocation, name: str, done: str, remedy: str) -> None:
    """Try a provider after a change. A failure is no error: the change has been made."""
    terminal = invocation.terminal
    try:
        terminal.tell(_findings(name, _try(invocation, name)))
    except CliError as error:
        terminal.tell(f"warning: {name} is {done}, but its test fails: {out.printable(str(error))}")
        terminal.tell(f"  try: {remedy}")


def _next_step(seen: IdentityProviderView) -> str:
    if seen.kind == "programs":
        command = f"novacron service-account trust SERVICE-ACCOUNT {seen.name} --claim KEY=VALUE"
        return f"let a program log in with {command}"
    return f"give roles with novacron identity-provider grant {seen.name} GROUP ROLE --in TENANT"


def _to_register(seen: IdentityProviderView) -> list[tuple[str, str]]:
    """Return what the provider, or a program, has to know of this cluster."""
    setup = seen.setup or ProviderSetup()
    if seen.kind == "programs" and setup.audience:
        return [("Audience of tokens", setup.audience)]
    if not setup.redirect_uris:
        return []
    return [
        ("Redirect URI", "\n".join(setup.redirect_uris)),
        ("Post-logout redirect URI", "\n".join(setup.redirect_uris)),
        ("Back-channel logout URI", setup.back_channel_logout_uri or out.NOTHING),
    ]


def _table(providers: Sequence[IdentityProviderView], now: datetime) -> Table:
    rows = tuple(
        (
            provider.name,
            _KINDS.get(provider.kind, provider.kind),
            (provider.setup and (provider.setup.issuer or ",".join(provider.setup.ldap)))
            or out.NOTHING,
            str(len(provider.rules)),
            out.age(provider.created_at, now),
            provider.description or out.NOTHING,
        )
        for provider in providers
    )
    return Table(("NAME", "KIND", "AT", "RULES", "AGE", "DESCRIPTION"), rows)


def _fields(seen: IdentityProviderView) -> list[tuple[str, str]]:
    rules = (f"{group_of(rule)}: {rule.role} in {place_of(rule)}" for rule in seen.rules)
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Description", seen.description or out.NOTHING),
        ("Kind", _KINDS.get(seen.kind, seen.kind)),
        *([] if seen.setup is None else _setup_fields(seen.setup)),
        *_to_register(seen),
        *([] if seen.kind == "programs" else [("Roles of groups", "\n".join(rules) or "none")]),
        ("Created", out.stamp(seen.created_at)),
    ]


def _setup_fields(setup: ProviderSetup) -> list[tuple[str, str]]:
    fields = (
        ("Issuer", setup.issuer),
        ("Client", setup.client_id),
        ("Secret", setup.client_id and ("set" if setup.has_secret else "none")),
        ("Subject claim", setup.subject_claim),
        ("Groups claim", setup.groups_claim),
        ("Scopes", " ".join(setup.scopes)),
        ("Keys", "from a file" if setup.has_keys else None),
        ("Servers", "\n".join(setup.ldap)),
        ("Base", setup.base),
        ("Person", setup.person),
        ("CA", "its own" if setup.has_ca else "the system's"),
    )
    return [(title, text) for title, text in fields if text]


add_resource_commands(
    identity_provider,
    "identity provider",
    IdentityProviderView,
    _table,
    _fields,
    delete_help=(
        "Delete providers. Their sessions, the roles of their groups and the trusts in them end at "
        "once, and API keys of people without another login stop. The users stay."
    ),
    question_suffix=(
        ", with all sessions, roles of groups and trusts from there, and stop the API keys of "
        "people who have no other login"
    ),
)
