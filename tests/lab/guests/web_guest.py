"""Adds a web server to the tiny guest of a lab with ``guest_agent``.

It serves ``/health``, and ``/cgi-bin/slow``, which sends the guest's version after a while.
"""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

from tests.lab.commands import COMMAND_LIMIT_S
from tests.lab.guests.guest_image import INITRD_NAME
from tests.lab.guests.talking_guest import talking
from tests.lab.layout import STATE_DIR

SLOW_PATH = "/cgi-bin/slow"
ANSWER_AFTER_S = 1
# This version refuses all connections.
BROKEN = "broken"

# The kernel passes the words of its command line that it does not know as variables.
_INIT = f"""#!/bin/sh
export PATH=/bin
mkdir -p /www/cgi-bin
echo ok >/www/health
printf '#!/bin/sh\\nsleep {ANSWER_AFTER_S}\\nprintf "Content-Type: text/plain\\\\n\\\\n%s"\\n' \\
    "$version" >/www{SLOW_PATH}
chmod +x /www{SLOW_PATH}
sed -i "1a sleep $shutdown_s" /etc/acpi/PWRF/* /bin/shutdown
echo 'ip route add default via "$router"; touch /leased' >>/lease
serve() {{
    until [ -e /leased ]; do usleep 100000; done
    # A client that comes too early is refused.
    sleep 1
    [ "$version" = {BROKEN} ] || httpd -h /www
}}
mount -t devtmpfs dev /dev
serve &
exec /agent-init
"""


def add_web_server() -> None:
    """Append the server to the initrd of the lab that is up."""
    initrd = STATE_DIR / "artefacts" / INITRD_NAME
    with tempfile.TemporaryDirectory() as root:
        script = Path(root, "web-init")
        script.write_text(_INIT)
        script.chmod(0o755)
        archive = subprocess.run(
            ("cpio", "--create", "--format=newc", "--quiet"),
            cwd=root,
            input=script.name.encode(),
            capture_output=True,
            timeout=COMMAND_LIMIT_S,
            check=True,
        ).stdout
    with initrd.open("ab") as file:
        # Each archive begins at a multiple of four bytes.
        file.write(bytes(-initrd.stat().st_size % 4) + archive)


def web_cmdline(version: str, shutdown_s: int = 0) -> str:
    """Return the kernel's command line of a guest that takes so long to shut down."""
    return f"{talking(dhcp='eth0')} rdinit=/web-init version={version} shutdown_s={shutdown_s}"
