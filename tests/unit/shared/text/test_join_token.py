"""Join tokens as text."""

from __future__ import annotations

import pytest

from shared.errors import Unauthenticated
from shared.text.join_token import JoinTokenText, parse_join_token

TOKEN = JoinTokenText("join-abc1230001", "s3cret", "ab" * 32)


def test_a_token_is_read_back() -> None:
    assert parse_join_token(f" {TOKEN}\n") == TOKEN


def test_repr_of_a_join_token_hides_its_secret() -> None:
    assert "s3cret" not in repr(TOKEN)


@pytest.mark.parametrize(
    "text",
    ["", "nck_key-1_secret", str(TOKEN)[:-1], f"{TOKEN}0", str(TOKEN).upper(), f"x{TOKEN}"],
)
def test_invalid_join_token_is_refused_without_repeating_it(text: str) -> None:
    with pytest.raises(Unauthenticated) as refusal:
        parse_join_token(text)
    assert not text or text not in str(refusal.value)
