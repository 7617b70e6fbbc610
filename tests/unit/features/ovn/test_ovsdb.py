"""Tests how OVSDB's messages are found in a stream."""

from __future__ import annotations

import json

from controlplane.features.ovn.ovsdb import MessageSplitter

MESSAGES = [{}, {"{": ""}, {"a": ['}"', {"\\": "\\\\"}, {}]}, {'\\"{': {"ä\n": "}}"}}]


def test_messages_are_found_wherever_the_stream_is_cut() -> None:
    stream = "".join(json.dumps(each, ensure_ascii=False) for each in MESSAGES).encode()
    for size in range(1, len(stream) + 1):
        splitter = MessageSplitter()
        pieces = [stream[at : at + size] for at in range(0, len(stream), size)]

        found = [text for piece in pieces for text in splitter.feed(piece)]

        assert [json.loads(text) for text in found] == MESSAGES
