"""Names the options behind the fields that the API finds wrong."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.vm.options import option_hint


@contextmanager
def naming_options(option_of_pointer: Mapping[str, str]) -> Iterator[None]:
    """Let a refused request of the block say which options to correct."""
    try:
        yield
    except ApiProblem as error:
        error.hint = option_hint(error, option_of_pointer) or error.hint
        raise
