"""Adds to govmomi's simulator what real hosts have: TLS, logins and locks for files, and faults."""

from __future__ import annotations

import contextlib
import http.client
import re
import ssl
import subprocess
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

PIECE_BYTES = 1 << 20
_WRITES = ("ShutdownGuest", "PowerOnVM_Task", "ReconfigVM_Task", "ReconfigureAutostart")
_SOAP = "http://schemas.xmlsoap.org/soap/envelope/"
_RESTRICTED = f"""<e:Envelope xmlns:e="{_SOAP}"
 xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">
<e:Body><e:Fault><faultcode>ServerFaultCode</faultcode><faultstring>restricted</faultstring><detail>
<RestrictedVersionFault xmlns="urn:vim25" xsi:type="RestrictedVersion"/>
</detail></e:Fault></e:Body></e:Envelope>""".encode()
_DESCRIPTOR = """# Disk DescriptorFile
version=1
parentCID=ffffffff
createType="vmfs"

RW {sectors} VMFS "{name}-renamed-flat.vmdk"
"""


class Proxy(ThreadingHTTPServer):
    """``disks`` has each disk's flat file and VM by its path, without the suffix.

    ``busy``: so many requests get 503. ``file_faults`` are for the next requests for flat files:
    "busy", "cut", "whole", "page", "shifted" or "expired". ``rewrites`` change all SOAP answers.
    ``descriptor_fault`` is for all descriptors: "forbidden", "sparse" or "shifted".
    ``guest`` has a real guest's ``start`` and its ``shut_down``, which also tells the simulator.
    """

    daemon_threads = True

    def __init__(self, address: str, inner_port: int, directory: Path) -> None:
        super().__init__((address, 0), _Handler)
        self.inner_port, self._directory = inner_port, directory
        self.disks, self.sessions, self.guest = {}, set(), None
        self.lock = threading.Lock()
        self.reset()
        self.renew_certificate()

    def reset(self) -> None:
        self.busy, self.delay_s, self.is_free = 0, 0.0, False
        self.file_faults, self.rewrites, self.before_file = [], {}, lambda: None
        self.descriptor_fault = ""
        self.calls, self.ranges, self.open, self.most_open = Counter(), [], 0, 0

    def renew_certificate(self) -> None:
        path = self._directory / f"vsphere-{self.server_address[1]}.pem"
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", path)
        request = ("openssl", "req", "-x509", "-subj", "/CN=localhost.localdomain", "-out", path)
        subprocess.run((*request, *key), check=True, capture_output=True)
        shown = ("openssl", "x509", "-noout", "-fingerprint", "-sha256", "-in", path)
        self.fingerprint = subprocess.check_output(shown, text=True).strip().partition("=")[2]
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(path)

    def finish_request(self, request, client_address) -> None:
        with contextlib.suppress(OSError), self._tls.wrap_socket(request, True) as wrapped:
            super().finish_request(wrapped, client_address)

    def forward(self, method, path, body, headers):
        inner = http.client.HTTPConnection("127.0.0.1", self.inner_port)
        with contextlib.closing(inner):
            inner.request(method, path, body, headers)
            response = inner.getresponse()
            return response.status, response.read(), response.getheader("Set-Cookie")


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def log_message(self, *_) -> None:
        pass

    def do_GET(self) -> None:
        proxy, body = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with proxy.lock:
            proxy.open += 1
            proxy.most_open = max(proxy.most_open, proxy.open)
            is_busy, proxy.busy = proxy.busy > 0, max(0, proxy.busy - 1)
        # The client may send its next request as soon as it has the answer.
        time.sleep(proxy.delay_s)
        with proxy.lock:
            proxy.open -= 1
        if is_busy:
            self._send(503, b"<html>503 Service Unavailable</html>", "text/html")
        elif self.path.startswith("/folder/"):
            self._file()
        else:
            self._soap(body)

    do_POST = do_GET

    def _send(self, status, body, kind="text/xml", length=None, **headers) -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body) if length is None else length))
        for name, value in headers.items():
            if value:
                self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    @property
    def _session(self) -> str:
        return self.headers.get("Cookie", "").partition(";")[0]

    def _soap(self, body: bytes) -> None:
        proxy, named = self.server, re.search(rb"Body><(\w+)", body)
        call = named[1].decode() if named else ""
        proxy.calls[call] += 1
        if proxy.is_free and call in _WRITES:
            return self._send(500, _RESTRICTED)
        # Go cannot tell an empty text from none.
        body = body.replace(b"<annotation></annotation>", b"<annotation> </annotation>")
        if call == "ShutdownGuest" and proxy.guest is not None:
            # Not forwarded: the client has usually logged out by the time the guest is off.
            threading.Thread(target=proxy.guest.shut_down).start()
            empty = '<ShutdownGuestResponse xmlns="urn:vim25"/>'
            answer = f'<e:Envelope xmlns:e="{_SOAP}"><e:Body>{empty}</e:Body></e:Envelope>'
            return self._send(200, answer.encode())
        status, answer, cookie = proxy.forward(
            self.command, self.path, body, {"Cookie": self._session}
        )
        if call == "PowerOnVM_Task" and proxy.guest is not None:
            proxy.guest.start()
        if call == "Login" and status == 200:
            proxy.sessions.add(cookie.partition(";")[0])
        if call == "Logout":
            proxy.sessions.discard(self._session)
        for old, new in proxy.rewrites.items():
            answer = re.sub(old, new, answer)
        return self._send(status, answer, Set_Cookie=cookie)

    def _file(self) -> None:
        proxy, url = self.server, urlsplit(self.path)
        path, query = unquote(url.path.removeprefix("/folder/")), parse_qs(url.query)
        base = path.removesuffix(".vmdk").removesuffix("-renamed-flat")
        is_flat = path.endswith("-flat.vmdk")
        fault = proxy.file_faults.pop(0) if is_flat and proxy.file_faults else ""
        if fault == "expired" or self._session not in proxy.sessions:
            return self._send(401, b"")
        is_known = (
            query["dcPath"] in (["DC0"], ["ha-datacenter"], ["R%26D"]) and base in proxy.disks
        )
        if not is_known or query["dsName"] != ["LocalDS_0"]:
            return self._send(404, b"")
        flat, vm = proxy.disks[base]
        if not is_flat:
            text = _DESCRIPTOR.format(sectors=flat.stat().st_size // 512, name=Path(base).name)
            return self._send_descriptor(text.encode(), proxy.descriptor_fault)
        proxy.before_file()
        if vm.runtime.powerState != "poweredOff":
            return self._send(500, b"")
        if fault == "busy":
            return self._send(503, b"")
        if fault == "page":
            return self._send(200, b"<html>Please log in</html>", "text/html")
        return self._send_range(flat, fault)

    def _send_descriptor(self, text: bytes, fault: str) -> None:
        kind = "application/octet-stream"
        if fault == "forbidden":
            return self._send(403, b"")
        if "Range" not in self.headers:
            return self._send(
                200, text.replace(b"VMFS", b"SPARSE") if fault == "sparse" else text, kind
            )
        start, last = map(int, re.findall(r"\d+", self.headers["Range"]))
        body = text[: last + 1 - start] if fault == "shifted" else text[start : last + 1]
        return self._send(206, body, kind, Content_Range=f"bytes {start}-{last}/{len(text)}")

    def _send_range(self, flat: Path, fault: str) -> None:
        size = flat.stat().st_size
        start, last = map(int, re.findall(r"\d+", self.headers["Range"]))
        self.server.ranges.append(start)
        if fault in ("whole", "shifted"):
            start, last = 0, size - 1 if fault == "whole" else last - start
        stated = None if fault == "whole" else f"bytes {start}-{last}/{size}"
        left, kind = last + 1 - start, "application/octet-stream"
        self._send(206 if stated else 200, b"", kind, left, Content_Range=stated)
        if fault == "cut":
            left, self.close_connection = 2 * PIECE_BYTES + 7, True
        with flat.open("rb") as file:
            file.seek(start)
            while left:
                left -= self.wfile.write(file.read(min(left, PIECE_BYTES)))
