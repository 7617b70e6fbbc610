"""Names the classes, methods and fields of the previous release that are called otherwise today."""

from __future__ import annotations

# Today's name of a class, and the previous release's.
CLASSES: dict[str, str] = {}

# What the previous release calls a method of a port, and today's name.
METHODS: dict[str, str] = {}

# Today's name of a field, and the previous release's.
FIELDS: dict[str, str] = {}
