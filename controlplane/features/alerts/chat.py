"""Composes the bodies that chats take, for alert routes and for webhooks. Pure.

Slack, Mattermost, Rocket.Chat, Google Chat and Teams each have their own markup, and no escape
works in all. So a character that one of them would act on is replaced by one that looks like it,
and the link is a bare URL, which all of them recognize.
"""

from __future__ import annotations

import re

from shared.records.webhooks import Form
from shared.runtime.codec import to_json

# People read no more. Slack and Google Chat take about 4,000 characters, Teams 28 kB.
TEXT_CHARS_MAX = 900
# The workflows of Teams answer 202 to a newer card, and then drop it.
CARD_VERSION = "1.4"
_LOOKALIKES = str.maketrans(
    "@<>[]{}*`~\\$&#_:./",
    "\uff20\u2039\u203a()()\u2217'\u223c\u29f5\uff04\uff06\uff03\uff3f\u2236\u2024\u2215",
)
_MARKUP = re.compile(
    r"""
    [@<>\[\]{}*`~\\$]                  # mentions, links, emphasis, code, formulas, dates of cards
    | [&\#](?=\S)                      # entities, which can spell a mention, and channels
    | (?<![^\W_])_ | _(?![^\W_])       # emphasis, which does not begin inside a word
    | :// | (?<=[a-z]{3}):(?=\S)       # schemes
    | (?<!\w):(?=\w)                   # emoji
    | (?<=\S)\.(?=[^\W\d]{2}) | (?<=www)\.   # the names of hosts, which become links
    """,
    re.VERBOSE | re.IGNORECASE,
)


def chat_body(form: Form, text: str, link: str) -> bytes:
    """Return a message of one line. ``text`` may come from anybody; ``link`` is to the console."""
    line = _MARKUP.sub(lambda found: found[0].translate(_LOOKALIKES), cut(text, TEXT_CHARS_MAX))
    if form is not Form.TEAMS:
        return to_json({"text": f"{line} {link}".rstrip()})
    button = {"type": "Action.OpenUrl", "title": "Open in NovaCron", "url": link}
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": CARD_VERSION,
        "body": [{"type": "TextBlock", "text": line, "wrap": True}],
        "actions": [button] if link else [],
    }
    kind = "application/vnd.microsoft.card.adaptive"
    attachment = {"contentType": kind, "contentUrl": None, "content": card}
    return to_json({"type": "message", "attachments": [attachment]})


def webhook_test_body(form: Form, name: str, console: str) -> bytes:
    """Return what ``webhook test`` sends to a chat."""
    return chat_body(
        form, f"This is a test of the webhook {name}: its events will be sent here", console
    )


def cut(text: str, most: int) -> str:
    """Return a text as one line of at most so many characters, all of them visible."""
    line = " ".join("".join(each if each.isprintable() else " " for each in text[:most]).split())
    return line if len(text) <= most else f"{line[: most - 1]}…"
