"""Recognizes the URLs of chats, whose path is a secret, and hides that path."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

# URLs whose path is all that one needs to post to a chat.
_CHAT_URL = re.compile(
    r"""
    https?://(?:[^/]*@)?(?:
        (?: hooks\.slack(?:-gov)?\.com | chat\.googleapis\.com | api\.telegram\.org
          | (?:[\w-]+\.)*(?:discord(?:app)?\.com | webhook\.office\.com) | outlook\.office\.com
        )\.?(?::\d+)?/
        | [^?\#]*/hooks/(?: [a-z0-9]{26}                       # Mattermost
                         | [a-z0-9]{17,24}/[a-z0-9]{20,}      # Rocket.Chat
        )/?(?:[?\#]|$)
    )
    """,
    re.VERBOSE | re.IGNORECASE,
)
HIDDEN_PATH = "/…"


def without_path(url: str) -> str:
    """Return the URL of a chat as people may see it. Raises ValueError."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{HIDDEN_PATH}"


def without_chat_path(url: str) -> str:
    """Return a URL without its path if it is that of a known chat, whatever form it is given."""
    return without_path(url) if _CHAT_URL.match(url) else url
