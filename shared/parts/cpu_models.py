"""Names the CPU models for guests, and finds the best one that all nodes support.

The levels are the usual ones of distributions (x86-64-v2 and so on): each stands for the same
features on every machine, in every release of libvirt and QEMU. A VM can also have any model that
libvirt knows, or all of its node's CPU (``host-passthrough``).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from shared.parts.virtualization import KVM
from shared.text.names import Labels

CpuModel = Annotated[str, Meta(max_length=64, pattern=r"^[A-Za-z0-9][A-Za-z0-9_.-]*$")]

# The model of every guest before 0.5: the least that a 64-bit system runs on.
QEMU64 = "qemu64"
PASSTHROUGH = "host-passthrough"

_V2 = ("lahf_lm", "popcnt", "ssse3", "sse4.1", "sse4.2")
_AES = (*_V2, "aes", "pclmuldq")
_V3 = (*_AES, "abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave")
_V4 = (*_V3, "avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl")
# The features of each level beyond qemu64, by libvirt's names; the lowest level first. AES is not
# part of the second level, but all CPUs of the last fifteen years have it, and guests encrypt with
# it.
LEVELS: dict[str, tuple[str, ...]] = {
    "x86-64-v2": _V2,
    "x86-64-v2-aes": _AES,
    "x86-64-v3": _V3,
    "x86-64-v4": _V4,
}
# AVX-512 has to be requested: later CPUs of the same maker may lack it.
_CHOSEN_UNDER_KVM = (QEMU64, "x86-64-v2", "x86-64-v2-aes", "x86-64-v3")
# QEMU 7.2 emulates AVX in a way that hangs guests early in their kernel; these levels boot.
EMULATED_LEVELS = frozenset(_CHOSEN_UNDER_KVM[:3])
# The x86-64 level of each model below the highest, by the beginning of its name.
_MODELS_BY_LEVEL = {
    "x86-64-v1": (
        *(QEMU64, "kvm64", "core2duo", "Conroe", "Penryn", "phenom"),
        *("Opteron_G1", "Opteron_G2", "Opteron_G3"),
        *("qemu32", "kvm32", "486", "pentium", "coreduo", "n270", "athlon"),
    ),
    "x86-64-v2": (
        *("x86-64-v2", "Nehalem", "Westmere", "SandyBridge", "IvyBridge", "Denverton"),
        *("Snowridge", "Opteron_G4", "Opteron_G5"),
    ),
    "x86-64-v3": ("x86-64-v3", "Haswell", "Broadwell", "Skylake-Client", "EPYC-Rome", "EPYC-Milan"),
}


class CpuGroup(Struct, frozen=True, kw_only=True, gc=False):
    """The model for VMs on nodes that have all of ``node_labels``."""

    node_labels: Labels
    model: CpuModel


class CpuSettings(Struct, frozen=True, kw_only=True, gc=False):
    """The CPU models for the next start of guests whose VM names none.

    The first start of a VM sets ``model`` from all nodes, if no user has set it.
    """

    model: str = ""
    groups: Annotated[tuple[CpuGroup, ...], Meta(max_length=32)] = ()

    def model_on(self, labels: Labels) -> str:
        """Return the model for a node with these labels; the first matching group counts."""
        group = self.group_of(labels)
        return self.model if group is None else group.model

    def group_of(self, labels: Labels) -> CpuGroup | None:
        """Return the first group that a node with these labels belongs to."""
        return next((g for g in self.groups if g.node_labels.items() <= labels.items()), None)


class NodeCpu(Struct, frozen=True):
    """The virtualization of a node's guests, and the CPU models that they can have."""

    name: str
    virtualization: str
    models: tuple[str, ...]

    def offers(self, model: str) -> bool:
        """Return whether guests can have a model here."""
        return offers(model, self.virtualization, self.models)

    def best(self) -> str:
        """Return the highest level that this node's guests get by default."""
        return next(model for model in reversed(_CHOSEN_UNDER_KVM) if self.offers(model))


def offers(model: str, virtualization: str, models: tuple[str, ...]) -> bool:
    """Return whether a node offers a model; all offer qemu64."""
    if model == PASSTHROUGH:
        return virtualization == KVM
    return model in ("", QEMU64) or model in models


def is_below(model: str, level: str) -> bool:
    """Return whether a model is known to lack features of a level."""
    return any(own < level and model.startswith(names) for own, names in _MODELS_BY_LEVEL.items())


def levels_of(features: Iterable[str]) -> tuple[str, ...]:
    """Return the levels whose features are all among these."""
    there = frozenset(features)
    return tuple(level for level, needed in LEVELS.items() if there.issuperset(needed))


def baseline(nodes: Iterable[NodeCpu]) -> str:
    """Return the highest level that guests can have on all nodes.

    Nodes that emulate count only if none has KVM: guests under KVM do not migrate to them.
    """
    return min((node.best() for node in _deciding(nodes)), key=_rank, default=QEMU64)


def lowering(nodes: Iterable[NodeCpu]) -> tuple[tuple[NodeCpu, ...], str]:
    """Return the nodes that limit the baseline, and the baseline without them."""
    deciding = _deciding(nodes)
    lowest = baseline(deciding)
    others = [node for node in deciding if node.best() != lowest]
    if not others:
        return (), lowest
    return tuple(node for node in deciding if node.best() == lowest), baseline(others)


def _deciding(nodes: Iterable[NodeCpu]) -> list[NodeCpu]:
    nodes = list(nodes)
    return [node for node in nodes if node.virtualization == KVM] or nodes


def _rank(model: str) -> int:
    return _CHOSEN_UNDER_KVM.index(model)
