"""Tests that the console has words for every step of every operation."""

from __future__ import annotations

import re

from controlplane.commands.operations import GOALS
from controlplane.commands.resources.images import COPY, RECEIVE
from controlplane.features.clouds.commands.progress import STEPS as CLOUD_STEPS
from controlplane.registry import SAGAS
from tests.source_tree import text


def test_every_step_has_words() -> None:
    words = text("controlplane/console/static/app/core/steps.js").split("const WORDS = {")[1]
    named = set(re.findall(r'^  "?([a-z-]+)"?: "', words.split("};")[0], re.M))
    steps = {goal.name for goals in GOALS.values() for goal in goals}
    steps |= {step.name for saga in SAGAS.values() for step in saga.steps}

    assert named == steps | {RECEIVE, COPY, *CLOUD_STEPS}
