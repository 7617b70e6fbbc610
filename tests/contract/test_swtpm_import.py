"""The importer takes a working TPM from the files that the real swtpm writes."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest

from shared.firmware.tpm_state import is_valid_state
from shared.parts.tpm import TPM_BYTES_MAX
from tests.worlds.agent.foreign_files import found_vm, libvirt_text, lost, proxmox_text, qemu_img
from vault.importer.formats import libvirt_xml, proxmox_conf, swtpm_state

SECRET = b"disk key"
OWNER, INDEX, PASSWORD = "40000001", "01500001", "00000009400000090000000000"
NV_DEFINE = f"0000012a{OWNER}{PASSWORD}0000000e{INDEX}000b0002000200000008"
NV_WRITE = f"00000137{OWNER}{INDEX}{PASSWORD}0008{SECRET.hex()}0000"
NV_READ = f"0000014e{OWNER}{INDEX}{PASSWORD}00080000"
STATE = "tpm2-00.permall"


def swtpm(options: str, *commands: str) -> bytes:
    """Send commands to an emulator, and return the last response."""
    client, server = socket.socketpair()
    client.settimeout(60)
    words = f"swtpm chardev --flags not-need-init,startup-clear --fd {server.fileno()} {options}"
    with client, subprocess.Popen(words.split(), pass_fds=[server.fileno()]) as emulator:
        server.close()
        try:
            for command in commands:
                client.send(bytes.fromhex(f"8002{len(command) // 2 + 6:08x}{command}"))
                response = client.recv(4096)
            return response
        finally:
            emulator.kill()


def from_proxmox(folder: Path, options: str, volume: str = "tpm.raw"):
    raw = folder / "tpm.raw"
    raw.write_bytes(bytes(swtpm_state.VOLUME_BYTES))
    swtpm(f"{options} --tpmstate backend-uri=file://{raw}", NV_DEFINE, NV_WRITE)
    qemu_img("convert", "-O", "qcow2", raw, folder / "tpm.qcow2")
    text = proxmox_text(tpmstate0=f"local:100/{volume},size=4M,version=v2.0")
    return proxmox_conf.describe("100", text, lambda name: str(folder / Path(name).name))


@pytest.mark.parametrize("volume", ["tpm.raw", "tpm.qcow2"])
def test_state_from_proxmox_has_the_secret(tmp_path: Path, volume: str) -> None:
    state = found_vm(from_proxmox(tmp_path, "--tpm2", volume)).tpm_state
    assert is_valid_state(state)
    (tmp_path / STATE).write_bytes(state)
    assert SECRET in swtpm(f"--tpm2 --tpmstate dir={tmp_path}", NV_READ)
    assert swtpm_state.STATE_BYTES_MAX == TPM_BYTES_MAX


@pytest.mark.parametrize(
    ("options", "cause"),
    [("", "it is not version 2.0"), ("--tpm2 --key pwdfile={}", "its state is encrypted")],
)
def test_unusable_state_is_a_named_loss(tmp_path: Path, options: str, cause: str) -> None:
    (tmp_path / "password").write_text("password")
    described = from_proxmox(tmp_path, options.format(tmp_path / "password"))
    assert f"its TPM ({cause})" in lost(described)
    assert not found_vm(described).tpm_state


def test_state_from_libvirt_is_taken_unless_it_is_truncated(tmp_path: Path) -> None:
    def describe():
        text = libvirt_text("<tpm><backend type='emulator' version='2.0'/></tpm>")
        return libvirt_xml.describe(text, lambda name: str(tmp_path / Path(name).name))

    swtpm(f"--tpm2 --tpmstate dir={tmp_path}", NV_DEFINE, NV_WRITE)
    state = (tmp_path / STATE).read_bytes()
    assert found_vm(describe()).tpm_state == state
    (tmp_path / STATE).write_bytes(state[:-1])
    assert "its TPM (its state is damaged)" in lost(describe())
