"""The committed protobuf modules are what their .proto files generate."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from grpc_tools import protoc

from tests.source_tree import ROOT

# The path is part of the descriptor's name, which keeps it apart from other clients' etcd.proto.
PROTOS = (Path("controlplane/store/etcd.proto"), Path("controlplane/cli/terraform/plugin.proto"))


@pytest.mark.parametrize("suffix", ["py", "pyi"])
@pytest.mark.parametrize("proto", PROTOS, ids=lambda proto: proto.stem)
def test_generated_code_is_current(proto: Path, suffix: str, tmp_path: Path) -> None:
    name = f"{proto.stem}_pb2.{suffix}"
    (tmp_path / proto.parent).mkdir(parents=True)
    shutil.copy(ROOT / proto, tmp_path / proto)

    arguments = [f"-I{tmp_path}", f"--python_out={tmp_path}", f"--pyi_out={tmp_path}", str(proto)]
    assert protoc.main(["protoc", *arguments]) == 0

    generated = (tmp_path / proto).with_name(name).read_text()
    committed = (ROOT / proto).with_name(name).read_text()
    assert committed == generated, (
        "regenerate it: python -m grpc_tools.protoc -I. --python_out=. --pyi_out=. " + str(proto)
    )
