r"""Holds UEFI variables that boot the common systems, for guests whose own cannot come over.

An installed system often has no \EFI\BOOT\BOOTX64.EFI, so without its boot entry it ends in the
firmware's shell. These entries name only a file: the firmware looks for it on every disk, and goes
on to the next entry, and at last to its own ones, if it is not there.

To make them again, take ``virt-fw-vars`` of the Python package virt-firmware, and give the last
option once for each of the loaders below, in their order::

    virt-fw-vars -i /usr/share/OVMF/OVMF_VARS_4M.fd -o vars.fd \
        --append-boot-filepath '\EFI\debian\shimx64.efi'

- shimx64.efi in debian, ubuntu, redhat, centos, rocky, almalinux and fedora
- shim.efi in sles and opensuse
- grubx64.efi in debian, ubuntu, sles and opensuse, for systems that were installed without shim
- bootmgfw.efi in Microsoft\Boot; it is last, because GRUB offers Windows where both are installed

Then compress vars.fd with ``zlib.compress``, as a VM's record has its variables.
"""

import base64

KNOWN_LOADERS: bytes = base64.b64decode(
    "eNrt1cFvk2UcwPEfrAqKRCTc9OCNwJYFYcxpDCLgBILCRUNgATpGgegsoRtg1OhBT+BF0RgOgEd34cqdGwcP/gNy8B8w"
    "nl359aWGLtn61toQDp9P83bt06dvv33fp3sjlvpu+K/mT5euHvr1283vrTl++EjsXluMn5z8aH9zsRL7487dfLr6m9bg"
    "hsfvuzLy98Ln12/s/eXr0U0f3Lv8/d3mUBxbfPTawodvx5robmNup3Kr/vHn1fs//P7Swvp48PPQ8LU9Uc/bXGxr3yJW"
    "5TYRtTgfn8SZeDUacS4fz8aVGI+xGM2x1msRlcpYTMW7MRkH8u9Mjk/neDU+zWcrveerZiWazcH1vtZ373zWzmfrXN4/"
    "ud7tffdezPGZnFnNfT253h19957O8dbRref8QfWeKO0da/eO99S7fcnxrWfzx/FZSW2vrbXS1p3t1l09tb7Z0VrN2bPF"
    "/fk8xvM5ezDN5ethvO/1UCvWbz2Pc3Vg6+FIae/r7d7RZXo7S7d2lDaKeZ2rtt++o6V9E13W60ortR4Xit9WI898Ix/9"
    "/87y8/7GMuf9bJ7L1n/R/3JdWOk9g+59p+/epdeFwfROlfbuafeO9dS7bdnVOpjWmdLWve3Wt3pqnei6cgfTPFfavK/d"
    "fLCjebo9YzYranF5SfVkR/X7OXa6uD40cqsV199/9z7VZS+9f4dNub3S5Tsczk9v/Y4uFrNXxeoYiko8E8/mntfGc/F8"
    "rIsXYn1+GgAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAE+r4S1Hb5774ssDt387"
    "E//cevnHkTsjM4s5/uDFKDhCAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAPD0eQjBNY1+"
)
