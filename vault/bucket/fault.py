"""Defines the error of this package, and of the engines that lie above it."""

from __future__ import annotations


class Fault(Exception):
    """``code`` names an error of ``shared.errors``, or a fault of what a user gave."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
