"""An identity provider in the tests' own process: OpenID Connect and a directory, honest or not."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
from collections import Counter
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from jwt.algorithms import OKPAlgorithm

from controlplane.features.sign_on.id_tokens import LOG_OUT_EVENT
from controlplane.features.sign_on.issuer import DISCOVERY
from controlplane.features.sign_on.port import HttpCall, HttpReply
from shared.errors import ProviderFailed, SignOnRefused, WrongPassword
from shared.records.sign_on import Person

ISSUER = "https://login.example.test"
CLIENT_ID, CLIENT_SECRET = "novacron", "s3cret~with+signs:and/more"
# The body that creates the provider, and the one that creates its directory.
COMPANY = {
    "name": "company",
    "issuer": ISSUER,
    "client_id": CLIENT_ID,
    "client_secret": CLIENT_SECRET,
}
OFFICE = {"name": "office", "ldap": ["ldaps://dc1.example.test"], "base": "DC=example,DC=test"}
# Wrong passwords in a row that lock an account of the directory.
LOCKED_AFTER = 5


class OwnProvider:
    """Implements ``Wire``. A test changes its attributes.

    ``groups`` and ``passwords`` are by person. ``lies`` are claims that replace those of ID tokens;
    None removes one. ``document`` is the discovery's. ``away``: why no call arrives. ``calls`` has
    the path of each, and ``wrong`` the wrong passwords of each person in a row.
    """

    def __init__(self, clock, issuer=ISSUER):
        self.clock = clock
        self.issuer = issuer
        self.secret = CLIENT_SECRET
        self.groups = {"ada": ["ops", "staff"], "bob": ["staff"]}
        self.passwords = {"ada": "ada's own", "bob": "bob's own"}
        self.disabled = set()
        self.lies = {}
        self.away = ""
        self.forbids_devices = False
        # Where a path takes the client's secret: "header", "form" or "nowhere"; else in both.
        self.takes_secret = {}
        # The status with which a path answers instead.
        self.refuses = {}
        self.calls = []
        self.wrong = Counter()
        self.document = {
            "issuer": issuer,
            "jwks_uri": f"{issuer}/keys",
            "authorization_endpoint": f"{issuer}/authorize",
            "token_endpoint": f"{issuer}/token",
            "userinfo_endpoint": f"{issuer}/userinfo",
            "device_authorization_endpoint": f"{issuer}/device",
            "end_session_endpoint": f"{issuer}/logout",
            "authorization_response_iss_parameter_supported": True,
        }
        self._numbers = itertools.count(1)
        self._grants = {}
        self.published = {}
        self.new_key()

    def new_key(self, *, publish=True, key_id=None):
        """Sign with another key from now on."""
        number = next(self._numbers)
        self._key = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"%d" % number).digest())
        self._key_id = key_id or f"key-{number}"
        if publish:
            public = OKPAlgorithm.to_jwk(self._key.public_key(), as_dict=True)
            self.published[self._key_id] = {**public, "kid": self._key_id}

    def key_set(self):
        return json.dumps({"keys": list(self.published.values())})

    def token(self, **claims):
        """Return a signed token that holds for five minutes; None removes a claim."""
        now = int(self.clock.now().timestamp())
        whole = {"iss": self.issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 300, **claims}
        stated = {name: value for name, value in whole.items() if value is not None}
        return jwt.encode(stated, jwt.Key.load(self._key, "EdDSA"), headers={"kid": self._key_id})

    def log_out_token(self, **claims):
        """Return the token of a back-channel log-out, for a ``sub`` or a ``sid``."""
        own = {"events": {LOG_OUT_EVENT: {}}, "jti": f"jti-{next(self._numbers)}"}
        return self.token(**{**own, **claims})

    def sign_on(self, url, person, sid=None):
        """Let a person sign on at a browser's URL; return the parameters of the way back."""
        asked = dict(parse_qsl(urlsplit(url).query))
        assert (asked["client_id"], asked["code_challenge_method"]) == (CLIENT_ID, "S256")
        code = f"code-{next(self._numbers)}"
        self._grants[code] = {**asked, "person": person, "sid": sid or f"sid-{person}"}
        return {"code": code, "state": asked["state"], "iss": self.issuer}

    def way_back(self, url, person):
        """Return the URL to which the provider sends a person's browser."""
        back = dict(parse_qsl(urlsplit(url).query))["redirect_uri"]
        return f"{back}?{urlencode(self.sign_on(url, person))}"

    def confirm(self, user_code, person):
        """Let a person confirm the code of a device; nobody (None) declines it."""
        self._grants[f"device-{user_code}"] |= {"person": person, "sid": f"sid-{person}"}

    async def fetch(self, call: HttpCall) -> HttpReply:
        path = call.url.removeprefix(self.issuer)
        self._arrive(path)
        if path in self.refuses:
            return HttpReply(self.refuses[path], b"<html>No")
        if path == DISCOVERY:
            return _reply(self.document)
        if path == "/keys":
            return HttpReply(200, self.key_set().encode())
        if path == "/userinfo":
            person = call.authorization.removeprefix("Bearer access-")
            return _reply({"sub": f"sub-{person}", "groups": self.groups.get(person, [])})
        if path not in ("/token", "/device"):
            return HttpReply(404, b"not here")
        if path == "/token" and call.authorization and "client_id" in call.form:
            return _reply({"error": "invalid_request", "error_description": "named twice"}, 400)
        step = "/poll" if "device_code" in call.form else path
        sent = "header" if call.authorization else "form" if "client_secret" in call.form else ""
        if self.takes_secret.get(step) == "nowhere":
            if sent or call.form.get("client_id") != CLIENT_ID:
                return _reply({"error": "invalid_client", "error_description": "AADSTS700025"}, 401)
        elif self.takes_secret.get(step, sent) != sent or not self._is_client(call):
            return _reply({"error": "invalid_client"}, 401)
        return self._token(call.form) if path == "/token" else self._device(call.form)

    async def reach(self, directory, ca):
        self._arrive("reach")
        return directory.urls[0]

    async def bind(self, directory, ca, url, name, password):
        self._arrive("bind")
        person = name.partition("@")[0]
        if self.wrong[person] >= LOCKED_AFTER:
            raise SignOnRefused("the account in the directory is locked")
        if self.passwords.get(person) != password:
            self.wrong[person] += 1
            raise WrongPassword("the user name or password is incorrect")
        if person in self.disabled:
            raise SignOnRefused("the account in the directory is disabled")
        self.wrong[person] = 0
        groups = tuple(self.groups.get(person, ()))
        return Person(subject=f"guid-{person}", name=person, groups=groups, names=(person,))

    def _arrive(self, path):
        self.calls.append(path)
        if self.away:
            raise ProviderFailed(self.away)

    def _is_client(self, call):
        if not call.authorization:
            return call.form.get("client_secret") == self.secret
        both = base64.b64decode(call.authorization.removeprefix("Basic ")).decode()
        return [unquote(each) for each in both.split(":")] == [CLIENT_ID, self.secret]

    def _device(self, form):
        if self.forbids_devices:
            return _reply({"error": "unauthorized_client", "error_description": "blocked"}, 400)
        user_code = f"CODE-{next(self._numbers)}"
        self._grants[f"device-{user_code}"] = dict(form)
        begun = {"device_code": f"device-{user_code}", "user_code": user_code, "expires_in": 600}
        return _reply({**begun, "verification_uri": f"{self.issuer}/confirm", "interval": 1})

    def _token(self, form):
        code = form.get("code") or form.get("device_code")
        grant = self._grants.get(code)
        if grant is not None and "person" not in grant:
            return _reply({"error": "authorization_pending"}, 400)
        self._grants.pop(code, None)
        digest = hashlib.sha256(form.get("code_verifier", "").encode()).digest()
        proofs = (base64.urlsafe_b64encode(digest).rstrip(b"=").decode(), form.get("redirect_uri"))
        if grant is None or proofs != (grant["code_challenge"], grant.get("redirect_uri")):
            return _reply({"error": "invalid_grant"}, 400)
        person = grant["person"]
        if person is None:
            return _reply({"error": "access_denied"}, 400)
        claims = {
            "sub": f"sub-{person}",
            "sid": grant["sid"],
            "nonce": grant.get("nonce"),
            "preferred_username": f"{person}@example.test",
            "groups": self.groups.get(person, []),
        }
        token = self.token(**{**claims, **self.lies})
        return _reply({"id_token": token, "access_token": f"access-{person}"})


def _reply(content, status=200):
    return HttpReply(status, json.dumps(content).encode())
