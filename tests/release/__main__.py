"""`python -m tests.release [DIST [SOURCE]]`: what `./dev build` runs."""

import subprocess
import sys
from pathlib import Path

from tests.release.build import DIST_DIR, build, build_client, build_kubernetes, build_whole
from tests.release.package import build_package, debian_release
from tests.release.parts import REPOSITORY


def main(dist: Path = DIST_DIR, source: Path = REPOSITORY) -> int:
    try:
        build(_say, dist, source)
        _say(str(build_client(dist, source)))
        _say(str(build_kubernetes(dist, source)))
        if debian_release():
            package = build_package(dist, source)
            _say(f"{package}: {package.stat().st_size / 2**20:.1f} MiB")
        else:
            _say(str(build_whole(dist, source)))
            _say("warning: no package was built: it needs the Python of Debian 12 or 13 on x86-64")
    except subprocess.CalledProcessError as error:
        _say(f"{error.output.decode()}error: {' '.join(error.cmd)} failed")
        return 1
    return 0


def _say(line: str) -> None:
    print(line, file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main(*(Path(word).absolute() for word in sys.argv[1:])))
