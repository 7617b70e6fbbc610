"""Derives the name of a new user from the name that a provider has for the person."""

from __future__ import annotations

import re
import unicodedata

# Letters that Unicode does not describe as a letter from a to z with a mark.
_SPELLINGS = (
    "æ=ae œ=oe þ=th ð=d ı=i ŋ=ng ə=e '= ’= "
    "а=a б=b в=v г=g ґ=g д=d е=e є=ye ж=zh з=z и=i і=i й=y ј=j к=k л=l м=m н=n о=o п=p р=r "
    "с=s т=t у=u ф=f х=kh ц=ts ч=ch ш=sh щ=shch ъ= ы=y ь= э=e ю=yu я=ya "
    "α=a β=v γ=g δ=d ε=e ζ=z η=i θ=th ι=i κ=k λ=l μ=m ν=n ξ=x ο=o π=p ρ=r σ=s τ=t υ=y φ=f "
    "χ=ch ψ=ps ω=o"
)
_TABLE = {ord(pair[0]): pair[2:] for pair in _SPELLINGS.split()}
_WITH_MARK = re.compile(r"LATIN SMALL LETTER ([A-Z]) WITH ")


def ascii_name(wanted: str) -> str:
    """Return ada for Ada@example.com or CORP\\Ada, and lukasz for Łukasz; empty if none is left."""
    bare = wanted.partition("@")[0].rpartition("\\")[2].casefold().translate(_TABLE)
    decomposed = unicodedata.normalize("NFKD", bare).casefold().translate(_TABLE)
    letters = "".join(_base(char) for char in decomposed if not unicodedata.combining(char))
    return re.sub(r"[^a-z0-9.]+", "-", letters).strip(".-")


def _base(char: str) -> str:
    found = _WITH_MARK.match(unicodedata.name(char, ""))
    return char if found is None else found[1].lower()
