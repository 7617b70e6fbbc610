"""Builds the Debian package from a release's archives and the files in `packaging/`.

    /usr/lib/novacron/archives/          the archives, unchanged
    /usr/lib/novacron/wheels/            the wheels that `novacron up` needs and no archive has
    /usr/lib/novacron/requirements.txt   all wheels that it needs, with their SHA-256

Decision 19 explains the design.
"""

from __future__ import annotations

import email.utils
import gzip
import hashlib
import platform
import re
import shutil
import subprocess
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from tests.release.build import archive_name, build_whole, node_pip, node_python, pinned
from tests.release.parts import REPOSITORY, parts_of, version_of
from tests.release.wheel_licences import bundled_wheels

# Pre-Depends, so that a refused installation leaves none of them unconfigured. They have no upper
# limit, or an upgrade of Debian would remove the package.
DEPENDS = ("python3", "python3-venv", "libvirt0")
# What `novacron up` needs. A workstation that only runs playbooks does not.
RECOMMENDS = (
    *("libvirt-daemon-system", "qemu-system-x86", "qemu-utils", "ovmf", "etcd-server"),
    *("dnsmasq-base", "ebtables", "nftables", "iproute2", "smartmontools"),
    *("borgbackup", "openssh-client", "ldap-utils", "ca-certificates", "swtpm", "swtpm-tools"),
    *("squashfs-tools", "zstd", "e2fsprogs", "dmidecode", "rclone"),
)
PYTHON = {"12": "3.11", "13": "3.13"}
# For each Debian release, a relation that only the other release satisfies.
OTHER_RELEASE = {"12": "base-files (>= 13)", "13": "base-files (<< 13)"}
ARCHIVE_DIR = "/opt/novacron/archives"
DOC_DIR = "usr/share/doc/novacron"
FILES = {
    **{name: f"DEBIAN/{name}" for name in ("control", "preinst", "postinst", "prerm", "postrm")},
    "triggers": "DEBIAN/triggers",
    "novacron": "usr/bin/novacron",
    "novacron.preset": "usr/lib/systemd/system-preset/50-novacron.preset",
    "completion.bash": "usr/share/bash-completion/completions/novacron",
    "completion.fish": "usr/share/fish/vendor_completions.d/novacron.fish",
    "completion.zsh": "usr/share/zsh/vendor-completions/_novacron",
    "copyright": f"{DOC_DIR}/copyright",
    "changelog": f"{DOC_DIR}/changelog.Debian.gz",
    "novacron.1": "usr/share/man/man1/novacron.1.gz",
}


def install_command() -> str:
    """Return the README's command that installs the package from the working directory."""
    lines = (REPOSITORY / "README.md").read_text().splitlines()
    return next(line for line in lines if line.startswith("sudo apt install ./novacron_"))


def debian_release() -> str:
    """Return this machine's Debian release, or "" if no package can be built on it."""
    system = platform.freedesktop_os_release()
    release = system.get("VERSION_ID", "")
    is_supported = (system["ID"], platform.machine()) == ("debian", "x86_64")
    return release if is_supported and PYTHON.get(release) == node_python().version else ""


def build_package(dist: Path, source: Path = REPOSITORY) -> Path:
    """Build a tree's package in ``dist``, which has its archives. Raises CalledProcessError."""
    version = version_of(source)
    with tempfile.TemporaryDirectory() as scratch:
        data, needed = Path(scratch, "data"), Path(scratch, "needed")
        archived = Path(scratch, "wheels")
        (data / "archives").mkdir(parents=True)
        for part in parts_of(source):
            archive = shutil.copy(dist / archive_name(part, version), data / "archives")
            _run("tar", "--extract", "--file", str(archive), "--directory", scratch, "wheels")
        whole = f"{build_whole(dist, source)}[node,vault]"
        node_pip("wheel", "--find-links", str(archived), "--wheel-dir", str(needed), whole)
        requirements = []
        for wheel in sorted(needed.iterdir()):
            if (archived / wheel.name).exists():
                wheel.unlink()
                wheel = archived / wheel.name
            requirements.append(pinned(wheel))
        (data / "requirements.txt").write_text("".join(requirements))
        needed.rename(data / "wheels")
        return assemble(data, dist, version, debian_release(), source)


def assemble(data: Path, dist: Path, version: str, debian: str, source: Path = REPOSITORY) -> Path:
    """Write a package that has the directory ``data`` as /usr/lib/novacron, and return it."""
    package = dist / f"novacron_{version}_debian{debian}_amd64.deb"
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch)
        shutil.copytree(data, root / "usr/lib/novacron")
        _add_ansible(source / "ansible", root, version)
        shutil.copytree(source / "docs", root / DOC_DIR / "manual")
        changelog = gzip.compress((source / "CHANGELOG.md").read_bytes(), mtime=0)
        (root / DOC_DIR / "NEWS.gz").write_bytes(changelog)
        _add_templates(source / "packaging", root, version, debian)
        (root / "DEBIAN/md5sums").write_text(
            "".join(
                f"{hashlib.md5(file.read_bytes()).hexdigest()}  {file.relative_to(root)}\n"
                for file in sorted(filter(Path.is_file, root.glob("usr/**/*")))
            )
        )
        for path in (root, *root.rglob("*")):
            path.chmod(0o755 if path.is_dir() or path.read_bytes()[:2] == b"#!" else 0o644)
        draft = package.with_suffix(".draft")
        # Most of the content is wheels, which are compressed already.
        _run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", scratch, str(draft))
    return draft.rename(package)


def _add_ansible(collection: Path, root: Path, version: str) -> None:
    shutil.copytree(
        collection,
        root / "usr/share/ansible/collections/ansible_collections/novacron/cluster",
        ignore=shutil.ignore_patterns("inventories", "__pycache__", ".*"),
    )
    # By name: a clone may also have its owner's inventory, with secrets.
    for name in ("one", "two", "three", "thirty"):
        inventory = root / "usr/share/novacron/inventories" / name
        shutil.copytree(collection / "inventories" / name, inventory)
        settings = inventory / "group_vars/all.yml"
        text = settings.read_text()
        for key, value in (("novacron_version", version), ("novacron_archive_dir", ARCHIVE_DIR)):
            text = re.sub(f"(?m)^{key}: .*", f"{key}: {value}", text)
        settings.write_text(text)


def _add_templates(templates: Path, root: Path, version: str, debian: str) -> None:
    # apt installs and removes other packages before preinst can refuse. With these alternatives it
    # has no reason to, on the machines that preinst refuses.
    unless = f"pve-qemu-kvm | {OTHER_RELEASE[debian]}"
    values = {
        "VERSION": version,
        "DEBIAN": debian,
        "PYTHON": PYTHON[debian],
        "DEPENDS": ", ".join(DEPENDS),
        "RECOMMENDS": ", ".join(f"{name} | {unless}" for name in RECOMMENDS),
        "PROTECTED": " ".join((*DEPENDS, *RECOMMENDS)),
        "SIZE_KIB": str(sum(path.stat().st_size for path in root.rglob("*")) // 1024),
        "WHEELS": "\n".join(f"  {line}" for line in bundled_wheels(root / "usr/lib/novacron")),
        "DATE": _last_release_date(root / DOC_DIR / "NEWS.gz"),
        "COMMON": (templates / "common.sh").read_text().strip(),
    }
    for name, target in FILES.items():
        text = re.sub("@([A-Z_]+)@", lambda key: values[key[1]], (templates / name).read_text())
        (root / target).parent.mkdir(parents=True, exist_ok=True)
        data = gzip.compress(text.encode(), mtime=0) if target.endswith(".gz") else text.encode()
        (root / target).write_bytes(data)


def _last_release_date(news: Path) -> str:
    """Return the changelog's newest date: nothing of the present time gets into the package."""
    days = re.findall(r"(?m)^## \S+ - (\S+)$", gzip.decompress(news.read_bytes()).decode())
    return email.utils.format_datetime(datetime.fromisoformat(max(days)).replace(tzinfo=UTC))


def _run(*words: str) -> None:
    subprocess.run(words, check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
