"""Makes a key and its certificate request, as a short-lived process.

The agent runs it (``python -m agent.enrolment.certificate_request NAME``; an existing key comes on
standard input): so the library that signs requests stays out of the memory of a daemon that needs
it twice a week.
"""

from __future__ import annotations

import sys

import msgspec

from shared.transport.certificate_request import make_request


def main() -> None:
    made = make_request(sys.argv[1], sys.stdin.read())
    sys.stdout.write(msgspec.json.encode(made).decode())


if __name__ == "__main__":
    main()
