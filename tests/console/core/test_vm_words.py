"""Tests that the page of a VM knows every code that the cluster can give it."""

from __future__ import annotations

import re

import pytest

from controlplane.scheduler.reasons import ReasonCode
from shared.messages.consoles import ConsoleClose
from tests.source_tree import text
from tests.worlds.console.vm_words import entries


def test_each_reason_of_a_node_has_words() -> None:
    known = entries("core/advice.js", "REASONS")

    assert {code.value for code in ReasonCode} <= known


def test_docs_explain_the_same_faults() -> None:
    known = entries("core/advice.js", "FAULTS")
    explained = set(re.findall(r"`(\w+)`", text("docs/problems.md")))

    # These are no problems of the API: the row of a VM uses them.
    assert known - explained == {"held_up", "node_silent", "node_off"} - explained


@pytest.mark.parametrize("code", ConsoleClose)
def test_page_of_a_vm_knows_every_closing_code_of_a_console(code: ConsoleClose) -> None:
    known = entries("console/endings.js", "ENDINGS")

    assert str(int(code)) in known or code is ConsoleClose.REFUSED
