"""Shares the fixtures of ``tests/unit/features/webhooks/reconcilers/test_chat_sender.py``."""

from __future__ import annotations

import json

from msgspec.structs import replace

from controlplane.features.webhooks.secrets import secret_of, with_secret
from shared.records.webhooks import POSITIONS, Form, Positions, Webhook
from tests.sim.components.encryptor import PlainEncryptor
from tests.worlds.core.world import USER
from tests.worlds.features.webhook_sender import HOOK, Do, World, now_s


class Chat(World):
    """``answer`` gets the text of a message; ``asked`` has the times of all."""

    def __init__(self, tenant="red"):
        super().__init__()
        hook = self.state.find(Webhook, HOOK)
        secret = secret_of(PlainEncryptor(), hook)
        chat = with_secret(PlainEncryptor(), replace(hook, form=Form.CHAT, tenant=tenant), secret)
        self.state.put(chat, 2)

    def vm(self, word, *names, tenant="red", **data):
        for name in names:
            self.apply(Do(lambda t, n=name: t.event(f"vm.{word}", n, USER, tenant=tenant, **data)))

    async def post(self, keys, message_id, body):
        text = json.loads(body)["text"]
        self.asked.append(now_s())
        if (failure := self.answer(text)) is not None:
            raise failure
        self.taken.append(text.partition(" /activity?tab=events")[0])

    def is_at_end(self):
        return self.state.find(Positions, POSITIONS).of[HOOK].seq == self.state.last_seq
