"""Defines the findings of the doctor commands: one line for each check, with a remedy."""

from __future__ import annotations

import enum
from collections.abc import Iterable

from msgspec import Struct


class Verdict(enum.StrEnum):
    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"


class Finding(Struct, frozen=True):
    """``remedy`` says what to do; empty if the check passed."""

    verdict: Verdict
    subject: str
    detail: str
    remedy: str = ""


def well(subject: str, detail: str) -> Finding:
    return Finding(Verdict.OK, subject, detail)


def warning(subject: str, detail: str, remedy: str) -> Finding:
    return Finding(Verdict.WARNING, subject, detail, remedy)


def failed(subject: str, detail: str, remedy: str) -> Finding:
    return Finding(Verdict.FAILED, subject, detail, remedy)


def unchecked(subject: str, why: str, remedy: str) -> Finding:
    """Return the finding of a check that could not be made.

    It proves neither a fault nor that all is well, so its remedy is about the check alone.
    """
    return Finding(Verdict.WARNING, subject, f"could not be checked: {why}", remedy)


def worst(findings: Iterable[Finding]) -> Verdict:
    """Return the worst verdict; OK without findings."""
    order = tuple(Verdict)
    return max((finding.verdict for finding in findings), key=order.index, default=Verdict.OK)


def lines(findings: Iterable[Finding]) -> list[str]:
    """Return findings as text for people."""
    text: list[str] = []
    for finding in findings:
        text.append(f"{finding.verdict:<8}{finding.subject}: {finding.detail}")
        if finding.remedy:
            text.append(f"        {finding.remedy}")
    return text
