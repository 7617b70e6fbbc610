"""Files are read as people save them, and each error has its file and line."""

from __future__ import annotations

import json
import re

import pytest

from controlplane.cli.apply.declarations import OBJECTS_MAX, InvalidFiles, read_declarations
from controlplane.cli.core.errors import WrongUsage

FLAVOR = {"name": "small", "vcpus": 1, "memory_mib": 512}
FORMS = {
    "a.yaml": "kind: flavor\nname: small\nvcpus: 1\nmemory_mib: 512\n---\n",
    "a.YML": "flavor:\n- &base {name: small, vcpus: 1, memory_mib: 512}\n",
    "b.yaml": "x-size: &d {vcpus: 1, memory_mib: 512}\nflavor: [{<<: *d, name: small}]\n",
    "c.yaml": "x-name: &n small\nkind: flavor\nname: *n\nvcpus: 1\nmemory_mib: 512\n",
    "a.json": json.dumps([{"kind": "flavor", **FLAVOR}], indent="\t"),
    "a.toml": '[[flavor]]\n\tname = "small"\nvcpus = 1\nmemory_mib = 512\n',
}


@pytest.fixture
def read(tmp_path):
    def write_and_read(files, **environ):
        for name, content in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_bytes(
                content if isinstance(content, bytes) else content.encode()
            )
        return read_declarations(tmp_path, environ)

    return write_and_read


@pytest.fixture
def errors(read, tmp_path):
    def errors_of(files, **environ):
        with pytest.raises(InvalidFiles) as raised:
            read(files, **environ)
        return [str(error).replace(f"{tmp_path}/", "") for error in raised.value.errors]

    return errors_of


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", FORMS)
def test_each_format_is_read_with_byte_order_mark_and_crlf(read, name, encoding):
    (item,) = read({name: FORMS[name].replace("\n", "\r\n").encode(encoding), ".git/x.json": "{"})

    assert (item.kind.name, item.fields) == ("flavor", FLAVOR)


def test_the_field_decides_the_type_of_a_yaml_scalar(read):
    text = """
    kind: vm
    name: 123
    labels: {country: no, version: 1.10, zip: 010}
    spec: {display: no, nics: [{network: lan, mac: 52:54:00:12:34:56}]}
    """

    (item,) = read({"a.yaml": text})

    assert item.fields["name"] == "123"
    assert item.fields["labels"] == {"country": "no", "version": "1.10", "zip": "010"}
    assert item.fields["spec"]["display"] is False
    assert item.fields["spec"]["nics"][0]["mac"] == "52:54:00:12:34:56"


def test_merge_keys_fill_in_fields(read):
    text = "- &a {kind: flavor, name: a, vcpus: 1, memory_mib: 512}\n- {<<: *a, name: b, vcpus: 2}"

    assert read({"a.yaml": text})[1].fields == {"name": "b", "vcpus": 2, "memory_mib": 512}


def test_all_errors_of_all_files_come_at_once(errors):
    found = errors(
        {
            "a.yaml": "kind: vm\nname: Web\nvcpus: 2\nspec:\n  memory: 2GiB\n  vcpus: 2.5\n",
            "b.json": '[\n\t{"kind": "vms"},\n\t{"kind": "flavor", "name": "s",\n\t"vcpus": 0}\n]',
            "c.toml": '[[vm]]\nname = "a"\n[[vm]]\nname = "a"\n[[vm.spec.disks]]\nnmae = "x"\n',
            "d/e.yaml": "kind: floating-ip\nnetwork: public\n---\nname: x\n",
        }
    )

    assert [line.split("; starts")[0] for line in found] == [
        "a.yaml:2: vm Web: name: must be lowercase letters, digits, dots and hyphens",
        "a.yaml:3: vm Web: vcpus: is unknown; did you mean spec.vcpus?",
        "a.yaml:5: vm Web: spec.memory: is unknown; did you mean memory_mib?",
        "a.yaml:6: vm Web: spec.vcpus: must be a whole number",
        "b.json:2: the kind 'vms' is unknown; did you mean vm?",
        "b.json:3: flavor s: memory_mib: is required",
        "b.json:4: flavor s: vcpus: must be at least 1",
        "c.toml:3: vm a: is also declared in c.toml:1",
        "c.toml:5: vm a: spec.disks[0].name: is required",
        "c.toml:6: vm a: spec.disks[0].nmae: is unknown; did you mean name?",
        "d/e.yaml:1: floating-ip: address: is required, to find the object again",
        "d/e.yaml:4: has no kind: add one, such as kind: vm, or [[vm]] in TOML",
    ]


ALIASES = "a0: &a0 [x, x]\n" + "".join(
    f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 40)
)


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.yaml", "kind: vm\nspec:\n\tvcpus: 1\n", "a.yaml:3: .* indent with spaces, not tabs"),
        ("a.yaml", "kind: vm\nname: a\nkind: vm\n", "a.yaml:3: has the key 'kind' twice"),
        ("a.yaml", "kind: vm\nname: !env X\n", "a.yaml:2: has a YAML tag"),
        ("a.yaml", "kind: vm\nname: {{ name }}\n", "a.yaml:2: has a key that is not text"),
        ("a.yaml", "[" * 5000, "a.yaml:1: .* nest"),
        ("a.yaml", ALIASES, "has more than 2,000,000 values"),
        ("a.yaml", f"- &a [{'x' * 2**20}]\n" + "- *a\n" * 2000, "a.yaml:33: .* aliases expanded"),
        ("a.yaml", "vm: []\ndefaults: {}\n", "a.yaml:2: the key 'defaults' has no list"),
        ("a.json", '{"kind": "vm",\n"kind": "vm"}', "a.json:2: has the key 'kind' twice"),
        ("a.json", '{"kind": “vm”}', 'a.json:1: is not JSON: .* write "'),
        ("a.json", "[" * 100_000, "a.json:1: is nested too deeply"),
        ("a.json", '{"vm": [{"name": "a", "x":' + "[" * 900 + "]" * 900 + "}]}", "x: is unknown"),
        ("a.toml", "[[vm]]\nname = web\n", "a.toml:2: is not TOML"),
        ("a.yaml", b"name: caf\xe9", "a.yaml: "),
    ],
    ids=range(14),
)
def test_broken_file_is_refused_with_the_cause(errors, name, text, expected):
    (found,) = errors({name: text})

    assert re.search(expected, found)


def test_secrets_come_from_the_environment_and_from_files_that_declare_nothing(read):
    text = """
    - {kind: user, name: ada, password: {from: env PASSWORD}}
    - {kind: user, name: bob, password: {from: file secrets/bob}}
    - {kind: vm, name: a, labels: {from: x}, cloud_init: {user_data: {from: file init.yaml}}}
    - {kind: vm, name: b, cloud_init: {user_data: {from: env UNSET}}}
    """
    files = {"a.yaml": text, "secrets/bob": "long enough\r\n", "init.yaml": "#cloud-config\na: 1\n"}

    ada, bob, first, second = read(files, PASSWORD="also long enough")

    assert (ada.fields["password"], bob.fields["password"]) == ("also long enough", "long enough")
    assert first.fields["cloud_init"] == {"user_data": files["init.yaml"]}
    assert first.fields["labels"] == {"from": "x"}
    assert (second.fields, second.unset) == ({"name": "b"}, {("cloud_init", "user_data"): "UNSET"})
    assert ada.masked("is also long enough") == "is (secret)"


@pytest.mark.parametrize("source", ["file ../outside", "file /etc/hostname", "file link"])
def test_secret_file_must_be_below_the_directory(errors, tmp_path, source):
    (tmp_path / "link").symlink_to("/etc/hostname")

    (found,) = errors({"a.yaml": f"{{kind: user, name: a, password: {{from: {source}}}}}"})

    assert "password: names a file outside" in found


def test_linked_directory_is_not_skipped_silently(errors, tmp_path):
    (tmp_path / "common").symlink_to(tmp_path.parent)

    assert "is a link to a directory" in errors(FORMS)[-1]


def test_too_many_objects_and_none_are_refused(read):
    with pytest.raises(WrongUsage, match="declares no objects"):
        read({"a.yaml": "# nothing yet\n"})
    vms = [{"name": f"vm-{number}"} for number in range(OBJECTS_MAX + 1)]
    with pytest.raises(WrongUsage, match="more than 2,000 objects"):
        read({"a.json": json.dumps({"vm": vms})})
