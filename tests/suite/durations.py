"""Parses the durations that options of `./dev` take."""

from __future__ import annotations

import argparse
import re


def duration(text: str) -> float:
    found = re.fullmatch(r"([1-9]\d*)([smh])", text)
    if found is None:
        raise argparse.ArgumentTypeError(f"{text!r} is no time: give one such as 30m, 90s or 2h")
    return int(found[1]) * {"s": 1.0, "m": 60.0, "h": 3600.0}[found[2]]
