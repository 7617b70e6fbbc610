"""Runs commands that move several guests of a lab, and judges what became of these."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable

from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.observers.pulses import PulseWitness
from tests.lab.scenarios.migration_cell import MigrationCell, complaints

COMMAND_LIMIT_S = 180.0


def rest_and_judge(
    cell: MigrationCell, witness: PulseWitness, since: float, names: Iterable[str]
) -> None:
    """Hold that every guest lives on, never ran twice, and that nothing is left over."""
    cell.rest(*names)
    for vm in cell.trial.vms().values():
        seen = witness.account(vm.id)
        assert not seen.last_words(since), vm.name
        boots = {pulse.boot for pulse in seen.pulses if pulse.at < since}
        assert complaints(seen, len(boots), since) == [], vm.name


def novacron(cell: MigrationCell, *words: str) -> str:
    """Return all that a command prints, which must succeed."""
    done = subprocess.run(
        (*NOVACRON, *words),
        env=Novacron(cell.lab.state()).environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMAND_LIMIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout
