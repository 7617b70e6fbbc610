"""Frees the docstrings and function annotations of loaded modules, which a daemon never reads.

``python -OO`` would drop the docstrings too, but also the assertions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import FunctionType, ModuleType

# ``email.policy`` extends the docstrings of its base classes when it is imported.
_KEPT = ("email._policybase",)


def free_docstrings(
    modules: Iterable[ModuleType], keeps: Callable[[FunctionType], bool] = lambda function: False
) -> None:
    """The memory serves later allocations. Functions for which ``keeps`` is true are left alone.

    Annotations of classes stay: msgspec reads them.
    """
    for module in filter(None, modules):
        for value in tuple(vars(module).values()):
            for member in vars(value).values() if isinstance(value, type) else (value,):
                is_function = isinstance(member, FunctionType)
                if is_function and member.__module__ not in _KEPT and not keeps(member):
                    _strip_function(member)


def _strip_function(function: FunctionType) -> None:
    del function.__annotations__
    code = function.__code__
    if function.__doc__ and code.co_consts[:1] == (function.__doc__,):
        function.__code__ = code.replace(co_consts=("", *code.co_consts[1:]))
        function.__doc__ = None
