"""Serves Glance's real API with SQLite and files.

Runs in Glance's own environment: ``python glance_server.py PORT PROJECT``, until stdin closes.
"""

import os
import socketserver
import subprocess
import sys
import threading
from pathlib import Path
from wsgiref.simple_server import WSGIServer, make_server

HOME = Path(os.environ["TMPDIR"], "glance")
CONFIG = f"""
[DEFAULT]
enabled_backends = files:file
image_size_cap = {64 << 20}
[database]
connection = sqlite:///{HOME}/glance.db
[glance_store]
default_backend = files
[files]
filesystem_store_datadir = {HOME}/images
[os_glance_staging_store]
filesystem_store_datadir = {HOME}/staging
[os_glance_tasks_store]
filesystem_store_datadir = {HOME}/tasks
"""


class Server(socketserver.ThreadingMixIn, WSGIServer):
    daemon_threads = True


def main() -> None:
    port, project = sys.argv[1:]
    del sys.argv[1:]
    HOME.mkdir()
    (HOME / "glance-api.conf").write_text(CONFIG)
    paste = next(Path(sys.prefix).rglob("glance-api-paste.ini")).read_text()
    (HOME / "glance-api-paste.ini").write_text(
        paste.replace(" unauthenticated-context", " context")
    )
    manage = (Path(sys.prefix, "bin", "glance-manage"), "--config-dir", HOME, "db_sync")
    subprocess.run(manage, check=True)
    os.environ["OS_GLANCE_CONFIG_DIR"] = str(HOME)
    from glance.wsgi.api import application

    identity = {
        "HTTP_X_IDENTITY_STATUS": "Confirmed",
        "HTTP_X_USER_ID": "novacron",
        "HTTP_X_PROJECT_ID": project,
        "HTTP_X_ROLES": "reader,member",
    }
    server = make_server(
        "127.0.0.1", int(port), lambda env, start: application(env | identity, start), Server
    )
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.stdin.read()


if __name__ == "__main__":
    main()
