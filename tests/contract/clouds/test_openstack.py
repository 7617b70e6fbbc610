"""Tests the OpenStack client with scripted answers: what the Nova of the tests cannot produce."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import CloudDisk, CloudNic, InstanceState
from shared.providers.port import TAG, CloudApi, PowerAction, ResourceType
from shared.providers.settings import CloudSettings
from tests.lab.own_network import own_network
from tests.worlds.contract.clouds.nova_site import LOGIN, PROJECT, OpenStackSite, openstack_site
from tests.worlds.contract.clouds.proxy import Response, as_json, fault_proxy
from tests.worlds.contract.clouds.site import processes
from tests.worlds.features.alerting.receivers import certificates

pytestmark = pytest.mark.lab
ID = "11111111-1111-4111-8111-111111111111"
ACTION = "POST /v2.1/servers/ID/action"
PIKE = {"OpenStack-API-Version": "compute 2.47"}


@pytest.fixture
def site() -> Iterator[OpenStackSite]:
    with own_network(), openstack_site(lambda _: Response(202)) as site:
        site.proxy.answers[site.listing] = as_json(200, {"servers": []})
        yield site


def server(status: str = "ACTIVE", task: str | None = None, **more: object) -> dict[str, object]:
    flavor = {"original_name": "b2-7", "vcpus": 2, "ram": 7000}
    fields = {"id": ID, "name": "db", "flavor": flavor, "metadata": {}, "addresses": {}}
    return fields | {"status": status, "OS-EXT-STS:task_state": task} | more


def serve(site: OpenStackSite, *state: str | None, **more: object) -> None:
    site.proxy.answers[site.fetching] = as_json(200, {"server": server(*state, **more)})


async def test_state_follows_status_and_task(site: OpenStackSite, api: CloudApi) -> None:
    for status, task, state in (
        ("ACTIVE", "powering-off", InstanceState.STOPPING),
        ("SHUTOFF", "powering-on", InstanceState.PENDING),
        ("ERROR", "deleting", InstanceState.TERMINATING),
        ("SOFT_DELETED", None, InstanceState.TERMINATING),
        ("SHELVED_OFFLOADED", None, InstanceState.STOPPED),
        ("VERIFY_RESIZE", None, InstanceState.UNKNOWN),
    ):
        serve(site, status, task)
        assert (await api.instance(ID)).state is state
    serve(site, "ERROR", fault={"message": "No valid host was found."})
    assert (await api.instance(ID)).detail == "ERROR: No valid host was found."


async def test_start_resumes_a_server_that_is_not_off(site: OpenStackSite, api: CloudApi) -> None:
    for status, action in (("PAUSED", "unpause"), ("SUSPENDED", "resume"), ("SHELVED", "unshelve")):
        serve(site, status)
        await api.power(ID, PowerAction.START)
        assert site.proxy.sent(ACTION)[-1].body == b'{"%s": null}' % action.encode()
    site.proxy.answers[ACTION] = as_json(409, {"conflictingRequest": {"message": "It is locked"}})
    with pytest.raises(CloudRefused, match="conflictingRequest: It is locked"):
        await api.power(ID, PowerAction.START)


async def test_soft_deleted_server_is_not_deleted_again(site: OpenStackSite, api: CloudApi) -> None:
    for status, deletions in (("SOFT_DELETED", 0), ("ACTIVE", 1)):
        serve(site, status)
        await api.delete(ID)
        assert len(site.proxy.sent("DELETE /v2.1/servers/ID")) == deletions


async def test_unknown_path_does_not_mean_gone(site: OpenStackSite, api: CloudApi) -> None:
    fault = {"itemNotFound": {"code": 404, "message": "The resource could not be found."}}
    site.proxy.answers[site.fetching] = as_json(404, fault)
    with pytest.raises(CloudRefused):
        await api.instance(ID)


async def test_short_pages_are_followed_without_links(site: OpenStackSite, api: CloudApi) -> None:
    with fault_proxy(site.keystone) as internal:
        link = [{"rel": "next", "href": f"http://{internal.host}/v2.1/servers/detail?marker=a"}]
        pages = {
            "": {"servers": [server(id="a")], "servers_links": link},
            "a": {"servers": [server(id="b")]},
            "b": {"servers": [server(id="c")]},
            "c": {"servers": []},
        }
        site.proxy.answers[site.listing] = lambda r: as_json(200, pages[r.path.partition("=")[2]])
        assert [instance.id for instance in await api.instances()] == ["a", "b", "c"]
        assert internal.requests == []


async def test_volumes_and_addresses_are_described(site: OpenStackSite, api: CloudApi) -> None:
    for service in ("volumev3", "network"):
        site.keystone.catalog[service, "one"] = f"http://{site.proxy.host}/{service}/"
    volume = {"id": "v", "size": 50, "volume_type": "ssd", "attachments": [{"server_id": ID}]}
    floating = {"id": "f", "floating_ip_address": "203.0.113.9", "port_details": {"device_id": ID}}
    # These ignore the marker, as Neutron does without pagination.
    site.proxy.answers |= {
        "GET /volumev3/volumes/detail": as_json(200, {"volumes": [volume]}),
        "GET /volumev3/snapshots/detail": as_json(403, {"forbidden": {"message": "Policy."}}),
        "GET /network/v2.0/floatingips": as_json(200, {"floatingips": [floating]}),
    }
    serve(
        site,
        addresses={"a": [{"addr": "203.0.113.9", "OS-EXT-IPS:type": "floating"}, {"addr": "::5"}]},
        metadata={"metering.stack": "shop"},
        **{"os-extended-volumes:volumes_attached": [{"id": "v", "delete_on_termination": True}]},
    )

    instance, resources = await api.instance(ID), await api.resources()
    assert instance.disks == (CloudDisk(id="v", type="ssd", size_gib=50, deleted_with_vm=True),)
    assert (instance.addresses, instance.public_addresses) == (
        ("::5", "203.0.113.9"),
        ("203.0.113.9",),
    )
    assert instance.managed_by == "the Heat stack shop"
    assert [(item.id, item.instance) for item in resources.items] == [("v", ID), ("f", ID)]
    assert resources.unlisted == {ResourceType.SNAPSHOT: "forbidden: Policy."}


async def test_unlisted_host_of_the_catalog_is_not_called(
    site: OpenStackSite, api: CloudApi
) -> None:
    with fault_proxy(site.keystone) as other:
        site.keystone.catalog["block-storage", "one"] = f"http://{other.host}/v3"
        serve(site, **{"os-extended-volumes:volumes_attached": [{"id": "v"}]})
        assert (await api.instance(ID)).disks == (CloudDisk(id="v", type="", size_gib=0),)
        assert other.host in (await api.resources()).unlisted[ResourceType.DISK]
        with pytest.raises(CloudRefused, match=other.host):
            await api.disk("v")
        site.keystone.catalog["compute", "one"] = f"http://{other.host}/v2.1"
        site.proxy.faults[site.listing] = Response(401)  # so that the catalog is read again
        with pytest.raises(CloudNotAsked, match=other.host):
            await api.instances()
        assert other.requests == []


async def test_token_is_used_until_it_is_revoked_or_expires(
    site: OpenStackSite, api: CloudApi
) -> None:
    async def logins_after_two_calls() -> int:
        for _ in range(2):
            await api.instances()
        return len(site.proxy.sent(LOGIN))

    assert await logins_after_two_calls() == 1
    revoked = as_json(401, {"error": {"message": "Revoked."}})
    site.proxy.faults[site.listing] = revoked
    assert await logins_after_two_calls() == 2
    site.proxy.faults[site.listing], site.keystone.expires_at = revoked, "2026-01-01T00:01:00Z"
    assert await logins_after_two_calls() == 4
    site.proxy.answers[site.listing] = revoked
    with pytest.raises(CloudNotAsked, match="does not accept the token"):
        await api.instances()


async def test_region_is_needed_if_there_are_several(site: OpenStackSite) -> None:
    site.keystone.catalog["compute", "two"] = f"http://{site.proxy.host}/two"
    async with processes(site.settings) as providers:
        with pytest.raises(CloudNotAsked, match="one, two"):
            await providers.api(site.account).identify()
        site.proxy.answers["GET /two/servers/detail"] = as_json(200, {"servers": []}, **PIKE)
        site.proxy.answers["GET /two/flavors/detail"] = as_json(403, {"x": {"message": "No."}})
        identity = await providers.api(replace(site.account, region="two")).identify()
    assert (identity.region, identity.missing) == ("two", ("os_compute_api:flavors",))


def versions(status: int, *paths: str) -> Response:
    """Behind a proxy, the links name an internal host, and lack the proxy's prefix."""
    links = {path: [{"rel": "self", "href": f"http://nova.internal/{path}/"}] for path in paths}
    listed = [{"id": path if "." in path else f"{path}.0", "links": links[path]} for path in paths]
    return as_json(status, {"versions": listed})


@pytest.mark.parametrize(
    ("compute", "volume", "servers"),
    [("", "", "/v2.1"), (f"/v2/{PROJECT}", f"/v2/{PROJECT}/", f"/v2.1/{PROJECT}")],
    ids=["unversioned", "older version"],
)
async def test_versions_are_discovered_once_at_the_catalogs_host(
    site: OpenStackSite, api: CloudApi, compute: str, volume: str, servers: str
) -> None:
    site.keystone.catalog["compute", "one"] = f"http://{site.proxy.host}/compute{compute}"
    site.keystone.catalog["volumev2", "one"] = f"http://{site.proxy.host}/volume{volume}"
    attached = server(**{"os-extended-volumes:volumes_attached": [{"id": "v"}]})
    site.proxy.answers |= {
        "GET /compute/": versions(200, "v2", "v2.1"),
        "GET /volume/": versions(300, "v2", "v3"),
        f"GET /compute{servers}/servers/detail": as_json(200, {"servers": [attached]}),
        f"GET /volume/v3/{PROJECT}/volumes/detail": as_json(
            200, {"volumes": [{"id": "v", "size": 9}]}
        ),
    }
    site.proxy.faults["GET /compute/"] = site.failed
    with pytest.raises(CloudUnreachable):
        await api.instances()
    for _ in range(2):
        assert [instance.disks[0].size_gib for instance in await api.instances()] == [9]
    assert [len(site.proxy.sent(f"GET /{name}/")) for name in ("compute", "volume")] == [2, 1]


async def test_nova_without_the_microversion_is_refused(site: OpenStackSite, api: CloudApi) -> None:
    with pytest.raises(CloudNotAsked, match=r"microversion 2\.47"):
        await api.identify()

    site.keystone.catalog["compute", "one"] = f"http://{site.proxy.host}/v2/{PROJECT}"
    for answer in (versions(200, "v2"), Response(404)):
        site.proxy.answers["GET /"] = answer
        for call in (api.identify, lambda: api.create(site.offer.new())):
            with pytest.raises(CloudNotAsked, match=r"does not offer version 2\.1"):
                await call()


async def test_diskless_flavor_gets_volumes_of_the_default_type(
    site: OpenStackSite, api: CloudApi
) -> None:
    flavor = {"id": "7", "name": site.offer.type, "vcpus": 2, "ram": 4096, "disk": 0}
    site.proxy.answers |= {
        "GET /v2.1/flavors/detail": as_json(200, {"flavors": [flavor]}),
        "GET /v3/types/default": as_json(200, {"volume_type": {"name": "ssd"}}),
        site.creating: as_json(202, {"server": {"id": ID}}),
    }
    with pytest.raises(CloudRefused, match=r"has no disk.* no block-storage service"):
        await api.types((site.offer.type,))
    site.keystone.catalog["volumev3", "one"] = f"http://{site.proxy.host}/v3"
    site.proxy.faults["GET /v2.1/flavors/detail"] = Response(401)  # so that it is read again

    (found,) = await api.types((site.offer.type,))
    await api.create(site.offer.new(disks_gib=(20, 50)))

    assert (found.root_gib, found.disk_type) == (None, "ssd")
    sent = json.loads(site.proxy.sent(site.creating)[0].body)["server"]
    volumes = sent["block_device_mapping_v2"]
    assert "imageRef" not in sent
    assert [(v.get("uuid"), v["volume_size"], v["delete_on_termination"]) for v in volumes] == [
        (site.offer.image, 20, True),
        (None, 50, True),
    ]


async def test_volumes_are_tagged_for_their_servers_deletion_until_a_release(
    site: OpenStackSite, api: CloudApi
) -> None:
    """Only a disk with the tag is deleted if Nova leaves it behind."""
    site.keystone.catalog["volumev3", "one"] = f"http://{site.proxy.host}/v3"
    attached = [{"id": "root", "delete_on_termination": True}, {"id": "data"}]
    volumes = {"os-extended-volumes:volumes_attached": attached}
    serve(site, image="", metadata={TAG: "cluster/vm-1"}, **volumes)
    for name, tag in (("root", "cluster/vm-1"), ("data", "other/vm-2")):
        volume = {"id": name, "status": "in-use", "metadata": {TAG: tag}}
        site.proxy.answers[f"GET /v3/volumes/{name}"] = as_json(200, {"volume": volume})

    await api.delete(ID)
    await api.set_tag(ID, None)

    assert [r.action for r in site.proxy.requests if r.method in ("PUT", "DELETE")] == [
        f"PUT /v3/volumes/root/metadata/{TAG}",
        "DELETE /v2.1/servers/ID",
        f"DELETE /v3/volumes/root/metadata/{TAG}",
        f"DELETE /v2.1/servers/ID/metadata/{TAG}",
    ]


async def test_security_groups_are_not_spread_to_other_nics(
    site: OpenStackSite, api: CloudApi
) -> None:
    nics = (CloudNic(network=ID, groups=("open",)), CloudNic(network=ID, groups=("closed",)))
    with pytest.raises(CloudRefused, match="same security groups"):
        await api.create(site.offer.new(nics=nics))
    assert site.proxy.requests == []


async def test_secret_is_sent_only_to_a_trusted_host(site: OpenStackSite, tmp_path: Path) -> None:
    tls, ca_pem = certificates()
    (tmp_path / "ca.crt").write_bytes(ca_pem)
    with fault_proxy(site.keystone, tls) as secure:
        site.keystone.catalog["compute", "one"] = f"https://{secure.host}/v2.1"
        secure.answers[site.listing] = as_json(200, {"servers": [server()]})
        account = replace(site.account, url=f"openstack://{secure.host}/v3", endpoint="")
        async with processes(CloudSettings(hosts=(secure.host,))) as providers:
            with pytest.raises(CloudNotAsked, match="CERTIFICATE_VERIFY_FAILED"):
                await providers.api(account).instances()
        assert secure.requests == []
        async with processes(
            CloudSettings(hosts=(secure.host,), ca=tmp_path / "ca.crt")
        ) as providers:
            assert len(await providers.api(account).instances()) == 1
