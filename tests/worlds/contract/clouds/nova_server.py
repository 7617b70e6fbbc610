"""Serves Nova's real API, scheduler and compute manager, with a hypervisor in memory.

Runs in Nova's own environment: ``python nova_server.py PORT PROJECT``, until stdin closes.
"""

import socketserver
import sys
import threading
import unittest
from wsgiref.simple_server import WSGIServer, make_server

import nova.monkey_patch  # noqa: F401
from nova.tests.functional import integrated_helpers


class Server(socketserver.ThreadingMixIn, WSGIServer):
    daemon_threads = True


class Nova(integrated_helpers._IntegratedTestBase):
    # Work continues after the answer, as in a real cloud.
    CAST_AS_CALL = False

    def _setup_compute_service(self) -> object:
        # The default one has capacity for only three servers.
        self.flags(compute_driver="fake.FakeDriver")
        return super()._setup_compute_service()

    def runTest(self) -> None:
        self.flags(instances=-1, cores=-1, ram=-1, group="quota")
        # Few enough that tests list several pages.
        self.flags(max_limit=3, group="api")
        api = self.api_fixture.app()
        identity = {
            "HTTP_X_AUTH_USER": "novacron",
            "HTTP_X_AUTH_PROJECT_ID": sys.argv[2],
            "HTTP_X_ROLES": "reader,member",
        }
        server = make_server(
            "127.0.0.1", int(sys.argv[1]), lambda env, start: api(env | identity, start), Server
        )
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sys.stdin.read()


if __name__ == "__main__":
    unittest.TextTestRunner().run(Nova())
