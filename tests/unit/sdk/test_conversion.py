"""A field's type decides how a value from Ansible is read."""

from __future__ import annotations

import pytest

from sdk.objects import KINDS
from sdk.objects.conversion import converted


@pytest.mark.parametrize(
    ("kind", "given", "expected"),
    [
        ("vm", {"spec": {"vcpus": "2"}}, {"spec": {"vcpus": 2}}),
        ("vm", {"spec": {"disks": [{"size_gib": "5"}]}}, {"spec": {"disks": [{"size_gib": 5}]}}),
        ("vm", {"labels": {"rack": 12, 7: "007"}}, {"labels": {"rack": "12", "7": "007"}}),
        ("vm", {"protected": "False", "flavor": None}, {"protected": False, "flavor": None}),
        ("pool", {"overcommit": "1.5"}, {"overcommit": 1.5}),
        ("price-list", {"vcpu_hour": 0.00001}, {"vcpu_hour": "0.00001"}),
    ],
)
def test_value_gets_the_type_of_its_field(kind: str, given: dict, expected: dict) -> None:
    assert repr(converted(given, KINDS[kind].shape)) == repr(expected)


def test_ambiguous_or_unknown_value_is_left_to_the_validation() -> None:
    fields = {"labels": {"backup": True}, "spec": {"vcpus": "2.5", "vcpu": "2"}}

    assert converted(fields, KINDS["vm"].shape) == fields
