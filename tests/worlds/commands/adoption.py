"""Shares the fixtures of ``tests/unit/core/commands/vm/test_adoption.py``."""

from __future__ import annotations

from tests.worlds.commands.adoption_commands import domain

WEB = domain(name="web")
ODD = domain(name="odd", uuid="odd", spec=None, refused="it is transient")
