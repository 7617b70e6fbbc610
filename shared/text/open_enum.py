"""Defines enums that can decode values of a newer release."""

from __future__ import annotations

import enum


class OpenEnum(enum.StrEnum):
    """An enum that decodes an unknown value, from a newer release, as UNKNOWN."""

    @classmethod
    def _missing_(cls, value: object) -> OpenEnum | None:
        unknown: OpenEnum | None = cls.__members__.get("UNKNOWN")
        return unknown
