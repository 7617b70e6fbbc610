"""Tests what real providers' clients report when a call fails, and which hosts they call."""

from __future__ import annotations

import asyncio
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from controlplane.features.clouds.providers import process
from shared.errors import CloudNotAsked, CloudRefused, CloudThrottled, CloudUnreachable, Overloaded
from shared.providers.port import TAG, CloudApi, NewInstance
from shared.providers.settings import CloudSettings
from shared.runtime.clock import SystemClock
from tests.worlds.contract.clouds.proxy import Fault, Response, fault_proxy
from tests.worlds.contract.clouds.site import Site, eventually, processes

PAGE = b"<html><body><h1>Maintenance</h1></body></html>"


async def count(api: CloudApi, new: NewInstance) -> int:
    return sum(instance.tags.get(TAG) == new.tag for instance in await api.instances())


def workers() -> list[psutil.Process]:
    children = psutil.Process().children()
    return [child for child in children if "providers.worker" in " ".join(child.cmdline())]


async def test_failed_creation_says_whether_it_may_have_happened(site: Site, api: CloudApi) -> None:
    for fault, expected in (
        (site.throttled, CloudThrottled),
        (site.failed, CloudUnreachable),
        (Response(200, PAGE), CloudUnreachable),
        (Response(403, PAGE), CloudUnreachable),
        (Response(504), CloudUnreachable),
        (Response(200, b"{", {"Content-Length": "99"}), CloudUnreachable),
        (Fault.LOSE, CloudUnreachable),
    ):
        site.proxy.reset()
        site.proxy.faults[site.creating], new = fault, site.offer.new()
        with pytest.raises(CloudUnreachable) as raised:
            await api.create(new)
        assert type(raised.value) is expected, fault
        assert len(site.proxy.sent(site.creating)) == 1
    await eventually(lambda: count(api, new), lambda found: found == 1)


async def test_failure_before_the_creation_is_sent_is_not_asked(site: Site, api: CloudApi) -> None:
    site.proxy.faults[0] = Fault.LOSE
    with pytest.raises(CloudNotAsked):
        await api.create(site.offer.new())
    assert site.proxy.sent(site.creating) == []


async def test_creation_is_not_sent_if_earlier_requests_pass_the_deadline(
    site: Site, api: CloudApi
) -> None:
    await api.identify()
    clock, first = SystemClock(), len(site.proxy.requests)
    deadline_s = clock.boottime_s() + 0.5

    def slow(request):
        while clock.boottime_s() <= deadline_s:
            site.proxy.hanging.wait(0.02)
        return site.proxy.upstream(request)

    site.proxy.faults[first] = slow
    with pytest.raises(CloudNotAsked, match="deadline"):
        await api.create(site.offer.new(send_by_s=deadline_s))
    assert site.creating not in [request.action for request in site.proxy.requests[first:]]


async def test_page_of_a_proxy_never_means_gone(site: Site, api: CloudApi) -> None:
    for answer in (Response(404, PAGE), Response(404), Response(200, PAGE), Response(200, b"{}")):
        site.proxy.answers[site.fetching] = site.proxy.answers[site.listing] = answer
        with pytest.raises(CloudUnreachable):
            await api.instance(site.offer.unknown_instance)
        with pytest.raises(CloudUnreachable):
            await api.instances()


async def test_id_that_could_select_others_is_not_sent(site: Site, api: CloudApi) -> None:
    for bad in ("", "detail?all_tenants=1", "../flavors"):
        for call in (api.instance, api.delete, api.delete_disk):
            with pytest.raises(CloudRefused, match="not a provider's id"):
                await call(bad)
    assert site.proxy.requests == []


async def test_redirect_is_not_followed(site: Site, api: CloudApi) -> None:
    with fault_proxy(site.proxy.upstream) as other:
        site.proxy.answers[site.listing] = Response(307, b"", {"Location": f"http://{other.host}/"})
        with pytest.raises(CloudNotAsked, match=f"redirects to {other.host}"):
            await api.instances()
        assert other.requests == []


async def test_host_is_called_only_as_the_settings_allow(site: Site) -> None:
    for settings, remedy in (
        (CloudSettings(allow_http=True), f'"{site.proxy.host}"'),
        (CloudSettings(hosts=("127.0.0.1",), allow_http=True), f'"{site.proxy.host}"'),
        (CloudSettings(hosts=(site.proxy.host,)), "allow_http"),
    ):
        async with processes(settings) as providers:
            with pytest.raises(CloudNotAsked, match=remedy):
                await providers.api(site.account).instances()
    assert site.proxy.requests == []


async def test_credentials_of_another_account_only_log_in(site: Site) -> None:
    async with processes(site.settings) as providers:
        with pytest.raises(CloudNotAsked, match="not to 42"):
            await providers.api(replace(site.account, id="42")).create(site.offer.new())
    assert len(site.proxy.requests) == 1


async def test_wrong_key_fails_whatever_the_environment_has(
    site: Site, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with fault_proxy(site.proxy.upstream) as other:
        (tmp_path / "key").write_text(site.account.key)
        for name in ("AWS_SHARED_CREDENTIALS_FILE", "OS_CLIENT_CONFIG_FILE"):
            monkeypatch.setenv(name, str(tmp_path / "key"))
        for name in ("http_proxy", "AWS_ENDPOINT_URL"):
            monkeypatch.setenv(name, f"http://{other.host}")
        async with processes(site.settings) as providers:
            with pytest.raises(CloudNotAsked, match="the login failed"):
                await providers.api(replace(site.account, key=site.wrong_key)).instances()
            assert [list(worker.environ()) for worker in workers()] == [["PYTHONPATH"]]
        assert other.requests == []


async def test_silent_call_is_killed_and_the_next_one_works(
    site: Site, api: CloudApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.proxy.faults[site.listing] = Fault.HANG
    calls = [asyncio.ensure_future(api.instances()) for _ in range(process.QUEUE_MAX)]
    await asyncio.to_thread(site.proxy.hanging.wait, 60)
    with pytest.raises(Overloaded):
        await api.instances()
    for call in calls:
        call.cancel()
    await asyncio.wait(calls)
    assert workers() == []
    assert len(site.proxy.sent(site.listing)) == 1

    assert await api.instance(site.offer.unknown_instance) is None
    monkeypatch.setattr(process, "CALL_LIMIT_S", 0.2)
    site.proxy.faults[site.fetching] = Fault.HANG
    with pytest.raises(CloudUnreachable, match=r"within 0\.2 seconds"):
        await api.instance(site.offer.unknown_instance)
    assert workers() == []


async def test_process_runs_only_while_it_is_used(site: Site) -> None:
    async with processes(site.settings, idle_s=0.1) as providers:
        api = providers.api(site.account)
        assert workers() == []
        await api.identify()
        (worker,) = workers()
        await eventually(lambda: asyncio.to_thread(worker.is_running), lambda runs: not runs)
        assert await api.instance(site.offer.unknown_instance) is None
