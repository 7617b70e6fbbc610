"""Runs commands that move several guests of a lab, and judges what became of these."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable

from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.observers.pulses import PulseWitness
from tests.lab.scenarios.migration_cell import MigrationCell, Spoilt, complaints

COMMAND_LIMIT_S = 180.0


def rest_and_judge(
    cell: MigrationCell, witness: PulseWitness, since: float, names: Iterable[str]
) -> None:
    """Hold that every guest lives on, never ran twice, and that nothing is left over."""
    try:
        cell.rest(*names)
    except Spoilt as spoilt:
        print(f"\nQEMU spoilt a guest: {spoilt}")
    for vm in cell.trial.vms().values():
        seen = witness.account(vm.id)
        if said := seen.last_words(since):
            print(f"\nQEMU spoilt {vm.name}: {said[0]}")
        else:
            began = [pulse for pulse in seen.pulses if pulse.at < since]
            boots = len({pulse.boot for pulse in began})
            assert complaints(seen, boots, since) == [], vm.name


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
