"""The rules by which the controller taints, deletes, stops and keeps."""

import pytest

from controlplane.cli.kubernetes import nodes
from controlplane.cli.kubernetes.nodes import Verdict
from controlplane.cli.kubernetes.resources import consent_for, why_kept
from controlplane.cli.kubernetes.tenant import is_verdict
from sdk.errors import ApiError, Problem
from sdk.objects import KINDS, Difference, Effect
from shared.derived.states import VmPhase

# By whether the Node is ready and tainted: the phases in which it changes; None is a deleted VM.
CHANGES = {
    (False, False): {"Stopped": Verdict.TAINT, None: Verdict.DELETE},
    (False, True): {"Running": Verdict.UNTAINT, None: Verdict.DELETE},
    (True, False): {},
    (True, True): {phase.value: Verdict.UNTAINT for phase in VmPhase if phase.value != "Unknown"},
}


@pytest.mark.parametrize(("is_ready", "is_tainted"), CHANGES)
def test_verdict_on_a_node(is_ready, is_tainted):
    vms = {None: None} | {phase.value: {"status": {"phase": phase.value}} for phase in VmPhase}
    verdicts = {
        phase: nodes.verdict_on(vm, is_ready=is_ready, is_tainted=is_tainted)
        for phase, vm in vms.items()
    }
    changes = {phase: found for phase, found in verdicts.items() if found is not Verdict.LEAVE}
    assert changes == CHANGES[is_ready, is_tainted]


def test_planted_bug_taint_on_unknown(monkeypatch):
    def careless(vm, verdict_on=nodes.verdict_on, **node):
        is_silent = vm is not None and vm["status"]["phase"] == "Unknown"
        return verdict_on({"status": {"phase": "Stopped"}} if is_silent else vm, **node)

    monkeypatch.setattr(nodes, "verdict_on", careless)
    with pytest.raises(AssertionError):
        test_verdict_on_a_node(False, False)


@pytest.mark.parametrize(
    "away", [{"peer_migration": {"stage": "migrated"}}, {"source_may_run": True}], ids=str
)
def test_vm_whose_guest_may_run_elsewhere_taints_no_node(away):
    vm = {"status": {"phase": "Stopped"}, **away}
    assert nodes.verdict_on(vm, is_ready=False, is_tainted=False) is Verdict.LEAVE


@pytest.mark.parametrize(
    ("kind", "field", "effect", "consent"),
    [
        ("vm", "description", Effect.IN_PLACE, ""),
        ("vm", "flavor", Effect.STOP, "allowStop"),
        ("vm", "spec", Effect.REPLACE, None),
        ("volume", "size_gib", Effect.REPLACE, None),
        ("vm-group", "name", Effect.REPLACE, None),
        ("vm-group", "count", Effect.IN_PLACE, ""),
        ("vm-group", "count", Effect.SHRINK, "allowShrink"),
        ("vm-group", "template", Effect.IN_PLACE, "allowStop"),
        ("vm-group", "image", Effect.IN_PLACE, "allowStop"),
        ("vm-group", "cloud_init", Effect.IN_PLACE, "allowStop"),
        ("template", "spec", Effect.REPLACE, "allowReplace"),
        ("network", "subnet", Effect.REPLACE, "allowReplace"),
    ],
)
def test_consent_for_a_change(kind, field, effect, consent):
    assert consent_for(KINDS[kind], Difference((field,), 1, 2, effect)) == consent


@pytest.mark.parametrize(
    ("kind", "change", "consent"),
    [
        ("vm", Difference(("expiry", "until"), 2, 1, reason="is deleted earlier"), "allowShrink"),
        ("vm", Difference(("expiry", "until"), 1, 2), ""),
        ("vm", Difference(("labels",), 1, 2, reason="copies are deleted"), "allowShrink"),
        ("vm", Difference(("labels",), 1, 2), ""),
        ("volume", Difference(("vm",), "db", None), "allowDetach"),
        ("volume", Difference(("vm",), "db", "web"), "allowDetach"),
        ("volume", Difference(("vm",), None, "db"), ""),
    ],
)
def test_consent_for_a_side_effect(kind, change, consent):
    assert consent_for(KINDS[kind], change) == consent


@pytest.mark.parametrize(
    ("spec", "view", "stays"),
    [
        ({}, {}, True),
        ({"deletionPolicy": "Keep"}, {}, True),
        ({"deletionPolicy": "Delete"}, {"protected": True}, True),
        ({"deletionPolicy": "Delete", "protected": True}, {"protected": False}, True),
        ({"deletionPolicy": "Delete", "protected": False}, {"protected": True}, True),
        ({"deletionPolicy": "Delete"}, {"protected": False}, False),
    ],
)
def test_object_of_a_deleted_resource(spec, view, stays):
    assert bool(why_kept(spec, view)) == stays


@pytest.mark.parametrize(
    ("status", "code", "is_final"),
    [
        (409, "quota_exceeded", True),
        (422, "validation_failed", True),
        (404, "not_found", True),
        (404, "", False),
        (401, "unauthenticated", False),
        (403, "forbidden", False),
        (429, "too_many_requests", False),
        (503, "outcome_unknown", False),
    ],
)
def test_refusal_that_proves_that_nothing_was_created(status, code, is_final):
    assert is_verdict(ApiError(Problem(status=status, code=code))) == is_final
