"""Tests the API against its OpenAPI document: no request gets an undocumented answer or a fault.

Requests, good and bad, are made from the OpenAPI document, once with whatever names come to mind,
and once with those of objects that exist: else all would end in a 404.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
import requests
import schemathesis
from hypothesis import HealthCheck, Phase, settings
from schemathesis.checks import not_a_server_error
from schemathesis.config import (
    ChecksConfig,
    GenerationConfig,
    ProjectConfig,
    ProjectsConfig,
    SchemathesisConfig,
)
from schemathesis.specs.openapi.checks import (
    allow_header_conformance,
    content_type_conformance,
    negative_data_rejection,
    response_headers_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from controlplane.api.openapi import build_document
from controlplane.api.server import HEAD_BYTES_MAX
from controlplane.registry import ROUTES
from shared.runtime.codec import to_json
from shared.version import VERSION
from tests.integration.replica_api import new_vm
from tests.integration.replica_process import ReplicaProcess
from tests.integration.stranger import Stranger
from tests.integration.world import World
from tests.worlds.api.world import HIGHEST_LIMITS

pytest_plugins = ["schemathesis.pytest.plugin"]
pytestmark = pytest.mark.etcd

CHECKS = [
    not_a_server_error,
    status_code_conformance,
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
    negative_data_rejection,
    allow_header_conformance,
]
# For each route, beside the systematic ones: together well below a minute.
BOUNDED = settings(
    max_examples=40,
    deadline=None,
    derandomize=True,
    database=None,
    phases=(Phase.explicit, Phase.generate),
    suppress_health_check=list(HealthCheck),
)
# With closed enums, so that a response with an undocumented value fails.
DOCUMENT: dict[str, Any] = msgspec.json.decode(
    to_json(build_document(VERSION, ROUTES, closed_enums=True))
)
SETTINGS = "/api/v1/cluster/settings"
EXISTING = {"path.vm": "existing", "path.node": "n1", "path.image": "existing"}


def _schema(names: dict[str, Any]) -> Any:
    """Return the document as a source of requests, with these values for parameters in paths."""
    # A body that breaks the schema may also be too large (413), which is found first.
    refusals = {"expected-statuses": ["4xx", "5xx"]}
    project = ProjectConfig(
        parameters=dict(names),
        generation=GenerationConfig(with_security_parameters=False),
        checks=ChecksConfig.from_dict({"negative_data_rejection": refusals}),
    )
    config = SchemathesisConfig(projects=ProjectsConfig(default=project))
    return schemathesis.openapi.from_dict(DOCUMENT, config=config)


# Asked to step down again and again the replica leads now and then only, and says so with 503. What
# odd requests of that route come to is for tests/unit/core/services/test_step_down.py.
ANY = _schema({}).exclude(path_regex="/cluster/actions/(step-down|shutdown)$")
ABOUT_EXISTING = _schema(EXISTING).include(path_regex="{(vm|node|image)}")


def _check(case: Any, client: requests.Session, replica: ReplicaProcess) -> None:
    if 3 * len(str(case.query).encode()) > HEAD_BYTES_MAX:
        return  # Percent-encoded, it may be refused before the API sees it.
    answer = case.call_and_validate(
        base_url=replica.api_url,
        session=client,
        headers=dict(client.headers),
        verify=client.verify,
        checks=CHECKS,
    )
    has_set = case.path == SETTINGS and answer.status_code == 200
    if has_set and isinstance(case.body, dict) and "requests" in case.body:
        _raise_limits(client, replica)


def _raise_limits(client: requests.Session, replica: ReplicaProcess) -> None:
    """Keep the limits on requests from slowing the test, whatever it has set them to."""
    highest = {"requests": msgspec.to_builtins(HIGHEST_LIMITS)}
    client.patch(f"{replica.api_url}{SETTINGS}", json=highest).raise_for_status()


@pytest.fixture(scope="module")
def client(module_replica: ReplicaProcess) -> Iterator[requests.Session]:
    """A client that is logged in as the administrator."""
    with requests.Session() as session:
        # Else a bundle of the environment's would be trusted instead.
        session.trust_env = False
        session.verify = str(module_replica.cell.files.ca_file)
        session.headers["Authorization"] = f"Bearer {module_replica.token}"
        _raise_limits(session, module_replica)
        yield session


@pytest.fixture
async def objects(shared_world: World) -> None:
    """Create the objects that EXISTING names again if a test has removed them."""
    replica = shared_world.replica
    async with Stranger(replica.agents_address, replica.cell.node_tls("n1")) as agent:
        await agent.greet("n1")
    made = await shared_world.api.send("POST", "/api/v1/vms", new_vm("existing"))
    assert made.status_code in (202, 409), made.text
    made = await shared_world.api.send("POST", "/api/v1/images", {"name": "existing"})
    assert made.status_code in (202, 409), made.text


def test_replica_serves_the_openapi_document(
    module_replica: ReplicaProcess, client: requests.Session
) -> None:
    published = msgspec.json.decode(to_json(build_document(VERSION, ROUTES)))
    assert client.get(f"{module_replica.api_url}/openapi.json").json() == published


@ANY.parametrize()  # type: ignore[untyped-decorator]
@BOUNDED
def test_random_request_gets_a_documented_answer(
    case: Any, client: requests.Session, module_replica: ReplicaProcess
) -> None:
    _check(case, client, module_replica)


@ABOUT_EXISTING.parametrize()  # type: ignore[untyped-decorator]
@BOUNDED
def test_random_request_about_existing_objects_gets_a_documented_answer(
    case: Any, client: requests.Session, module_replica: ReplicaProcess, objects: None
) -> None:
    _check(case, client, module_replica)
