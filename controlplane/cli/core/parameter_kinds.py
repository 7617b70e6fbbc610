"""Finds the kind of object that a command's parameter names."""

from __future__ import annotations

import click

from controlplane.cli.core.name_lookup import KINDS

# The first argument of these commands is the name of a new object.
_CREATING = frozenset({"create", "backup target adopt", "backup vault join-token"})
# A parameter takes the kind of object that its metavar or option names, with these synonyms.
_SYNONYMS = {
    "nic": "network",
    "plan": "backup-plan",
    "provider": "identity-provider",
    "route": "alert-route",
    "run": "maintenance-run",
    "sink": "event-sink",
    "source": "import-source",
    "target": "backup-target",
    "token-id": "join-token",
    "of-tenant": "tenant",
    "silence|alert": "silence",
    "vm_or_volume": "vm",
}
# By command and metavar or option, where that rule does not hold.
EXCEPTIONS = {
    "vm snapshot revert": {"name": "snapshot"},
    "vm snapshot rm": {"name": "snapshot"},
    "node approve": {"node": "admission"},
    "floating-ip create": {"network": "network"},
    "import copy": {"vm": "", "network": ""},
    "import source create": {"network": ""},
    "import source rm": {"name": "import-source"},
    "import source set": {"name": "import-source", "network": ""},
    "import source vms": {"name": "import-source"},
    "backup restore": {"volume": ""},
    "init": {"node": ""},
    "login": {"user": "", "provider": "", "service-account": ""},
    "me add-login": {"user": ""},
    "sink create": {"user": ""},
}


def kind_of(context: click.Context, parameter: click.Parameter) -> str:
    """Return the kind of existing object that a parameter names; empty if it names none."""
    path = context.command_path.partition(" ")[2]
    arguments = [p for p in context.command.params if isinstance(p, click.Argument)]
    is_new = parameter in arguments[:1] and not _CREATING.isdisjoint((path, context.info_name))
    label = label_of(parameter)
    kind = EXCEPTIONS.get(path, {}).get(label, "" if is_new else _SYNONYMS.get(label, label))
    return kind if kind in KINDS else ""


def label_of(parameter: click.Parameter) -> str:
    """Return the first word of a parameter's metavar, or an option's name if that says more."""
    name = parameter.opts[-1].lstrip("-")
    word = (parameter.metavar or name).split()[0].strip("[].").lower()
    return name if word == "name" and isinstance(parameter, click.Option) else word
