"""Runs ``agent.relay.serve`` for a connection that arrives after the process has started.

The destination starts this process when it admits a token, so both ends of a relay load their code
at the same time. It exits if the agent closes its standard input, a unix socket, or dies.
"""

from __future__ import annotations

import ssl

from agent.relay import serve
from agent.relay.process import receive_descriptors


def main() -> None:
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # the first context initializes OpenSSL
    if receive_descriptors():
        serve.main()
