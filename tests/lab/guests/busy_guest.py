"""Builds a guest without an operating system that keeps rewriting and verifying 4 MiB of memory.

It is a multiboot kernel, so it also runs where nested KVM is too slow for Linux. After each pass it
prints ``ok``, or ``corrupt`` for ever once a word was not as it had left it. It dirties at
most 40 MiB/s at 2.5 GHz: at full speed, it would outrun a slow link under any throttle.
"""

from __future__ import annotations

from pathlib import Path

from tests.lab.commands import run

KERNEL_NAME = "busy-kernel"
# %ebx numbers the pass, and each word holds its address plus that number. %esi is the message.
_SOURCE = r"""
    .long 0x1badb002, 0, -0x1badb002
    .globl _start
_start:
    xor %ebx, %ebx
    mov $ok, %esi
pass:
    mov $0x1000000, %edi
word:
    lea (%edi, %ebx), %eax
    test %ebx, %ebx
    jz write
    cmp %eax, (%edi)
    je write
    mov $corrupt, %esi
write:
    inc %eax
    mov %eax, (%edi)
    rdtsc
    mov %eax, %ebp
pace:
    rdtsc
    sub %ebp, %eax
    cmp $65536, %eax
    jb pace
    add $1024, %edi
    cmp $0x1400000, %edi
    jb word
    inc %ebx
    mov %esi, %ecx
print:
    mov $0x3fd, %dx
    in %dx, %al
    test $0x20, %al
    jz print
    mov (%ecx), %al
    mov $0x3f8, %dx
    out %al, %dx
    inc %ecx
    cmp $10, %al
    jne print
    jmp pass
ok: .ascii "ok\n"
corrupt: .ascii "corrupt\n"
"""


def build_busy_guest(directory: Path) -> None:
    source, code = directory / "busy.s", directory / "busy.o"
    source.write_text(_SOURCE)
    run("as", "--32", "-o", str(code), str(source))
    kernel = str(directory / KERNEL_NAME)
    run("ld", "-m", "elf_i386", "-n", "-Ttext=0x100000", "-o", kernel, str(code))
