"""Holds the guest of a self-test: a boot sector that writes test data and prints checksums.

It has eight blocks of 32 KiB in its memory, and as many on its disk. A digit on the serial port
makes it fill that block with a pattern, in both places. It then reads all blocks, and answers with
the digit and the checksums of memory and disk. A repeated digit changes nothing.

The caller computes what the checksums must be. So a wrong checksum of the disk shows lost or
damaged writes, and a wrong one of the memory shows that the guest was restarted or damaged. Each
line of the listing has its assembly on the right; a test assembles it again.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from functools import cache

BLOCKS = 8
# The guest prints this once it has booted, and DISK_ERROR instead of an answer.
READY = b"selftest ready\r\n"
DISK_ERROR = b"selftest disk error\r\n"

_BLOCK_WORDS = 8192
_WORD = 0xFFFFFFFF
_CHECKSUM_FACTOR = 0x01000193
# SeaBIOS reads no sector from a disk that is smaller than one of its cylinders.
_IMAGE_BYTES = 1024 * 1024
_PARTITION_TABLE = 446


def disk_image() -> bytes:
    """Return the guest's boot disk. Its blocks lie behind the image, so the disk must be larger."""
    code = bytes.fromhex("".join(line.partition("|")[0] for line in LISTING.splitlines()))
    assert len(code) <= _PARTITION_TABLE, "the partition table is empty"
    return (code.ljust(510, b"\0") + b"\x55\xaa").ljust(_IMAGE_BYTES, b"\0")


def answer_pattern(block: int) -> re.Pattern[bytes]:
    """Return what matches the answer to a digit; its groups are None for a disk error."""
    answer = rb"selftest %d ([0-9a-f]{8}) ([0-9a-f]{8})\r\n" % block
    return re.compile(answer + b"|" + DISK_ERROR)


def checksum(written: Collection[int]) -> str:
    """Return the checksum of memory or disk, if these blocks were written and no others."""
    total = 0
    for block in range(BLOCKS):
        total = total * _CHECKSUM_FACTOR + (_block_checksum(block) if block in written else 0)
    return f"{total & _WORD:08x}"


@cache
def _block_checksum(block: int) -> int:
    word, total = block, 0
    for _ in range(_BLOCK_WORDS):
        word = (word * 1664525 + 1013904223) & _WORD
        word = (word << 16 | word >> 16) & _WORD
        total = (total * _CHECKSUM_FACTOR + word) & _WORD
    return total


# The blocks are at 0x10000 in memory, followed by a buffer for reads, and at 1 MiB on the disk.
# Registers: bp is the number of a block, es its segment, and ebx a checksum.
LISTING = """
                     | .code16
ea057c0000           | ljmpw $0, $start
                     | start:
6631c0               | xorl %eax, %eax
8ed8                 | movw %ax, %ds
8ed0                 | movw %ax, %ss
bc007c               | movw $0x7c00, %sp
fb                   | sti
fc                   | cld
88163b7d             | movb %dl, drive
bd0700               | movw $7, %bp
                     | clear:
e87900               | call select
66f3ab               | rep stosl
4d                   | decw %bp
79f7                 | jns clear
be5d7d               | movw $ready, %si
                     | finish:
e8ee00               | call print
                     | idle:
f4                   | hlt                           # until the timer's next tick
bafd03               | movw $0x3fd, %dx
ec                   | inb %dx, %al
a801                 | testb $1, %al
74f7                 | jz idle
b2f8                 | movb $0xf8, %dl
ec                   | inb %dx, %al
a2457d               | movb %al, digit
2c30                 | subb $'0', %al
3c08                 | cmpb $8, %al
73eb                 | jae idle
660fb6c0             | movzbl %al, %eax
89c5                 | movw %ax, %bp
e84f00               | call select
                     | fill:
6669c00d661900       | imull $1664525, %eax, %eax
66055ff36e3c         | addl $1013904223, %eax
66c1c010             | roll $16, %eax
66ab                 | stosl
e2eb                 | loop fill
b443                 | movb $0x43, %ah               # write
e84500               | call transfer
6631db               | xorl %ebx, %ebx
31ed                 | xorw %bp, %bp
                     | read:
680050               | pushw $0x5000
07                   | popw %es
b442                 | movb $0x42, %ah               # read
e83700               | call transfer
e86000               | call sum
72f2                 | jb read
6653                 | pushl %ebx
6631db               | xorl %ebx, %ebx
31ed                 | xorw %bp, %bp
                     | recall:
e81800               | call select
e85100               | call sum
72f8                 | jb recall
be3c7d               | movw $answer, %si
e88e00               | call print
e86a00               | call hex
665b                 | popl %ebx
e86500               | call hex
be5a7d               | movw $newline, %si
eb90                 | jmp finish
                     | select:                       # es:di and cx cover block bp in memory
69fd0008             | imulw $0x800, %bp, %di
81c70010             | addw $0x1000, %di
8ec7                 | movw %di, %es
31ff                 | xorw %di, %di
b90020               | movw $8192, %cx
c3                   | ret
                     | transfer:                     # between es:0 and block bp on the disk
be2b7d               | movw $packet, %si
8c4406               | movw %es, 6(%si)
6bd540               | imulw $64, %bp, %dx
81c20008             | addw $2048, %dx
895408               | movw %dx, 8(%si)
8a163b7d             | movb drive, %dl
b000                 | movb $0, %al
6660                 | pushal
cd13                 | int $0x13
6661                 | popal
7201                 | jc failed
c3                   | ret
                     | failed:
c7062d7d4000         | movw $64, packet+2            # the BIOS has changed the sector count
58                   | popw %ax
be477d               | movw $error, %si
e954ff               | jmp finish
                     | sum:                          # adds es:0 to ebx; carry if more blocks follow
31ff                 | xorw %di, %di
6631c0               | xorl %eax, %eax
                     | word:
6669c093010001       | imull $0x01000193, %eax, %eax
26660305             | addl %es:(%di), %eax
83c704               | addw $4, %di
79f0                 | jns word
6669db93010001       | imull $0x01000193, %ebx, %ebx
6601c3               | addl %eax, %ebx
45                   | incw %bp
83fd08               | cmpw $8, %bp
c3                   | ret
                     | hex:                          # prints a space and ebx
b020                 | movb $' ', %al
e82200               | call put
b90800               | movw $8, %cx
                     | nibble:
66c1c304             | roll $4, %ebx
88d8                 | movb %bl, %al
240f                 | andb $15, %al
0430                 | addb $'0', %al
3c39                 | cmpb $'9', %al
7602                 | jbe decimal
0427                 | addb $39, %al
                     | decimal:
e80c00               | call put
e2eb                 | loop nibble
c3                   | ret
                     | more:
e80600               | call put
                     | print:                        # prints the text at si
ac                   | lodsb
84c0                 | testb %al, %al
75f8                 | jnz more
c3                   | ret
                     | put:                          # prints al
88c4                 | movb %al, %ah
bafd03               | movw $0x3fd, %dx
                     | busy:
ec                   | inb %dx, %al
a820                 | testb $0x20, %al
74fb                 | jz busy
b2f8                 | movb $0xf8, %dl
88e0                 | movb %ah, %al
ee                   | outb %al, %dx
c3                   | ret
1000400000000000     | packet: .word 16, 64, 0, 0
0000000000000000     | .quad 0
00                   | drive: .byte 0
73656c667465737420   | answer: .ascii "selftest "
0000                 | digit: .byte 0, 0
73656c667465737420   | error: .ascii "selftest "
6469736b206572726f72 | .ascii "disk error"
0d0a00               | newline: .byte 13, 10, 0
73656c667465737420   | ready: .ascii "selftest "
7265616479           | .ascii "ready"
0d0a00               | .byte 13, 10, 0
"""
