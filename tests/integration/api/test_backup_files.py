"""Tests the files of backups over HTTPS, in a simulated cluster and through its hub."""

from __future__ import annotations

import io
import ssl
import tarfile
import time
from contextlib import ExitStack

import httpx
import pytest

from agent.simulated import file_helpers
from agent.simulated.file_helpers import SAMPLES
from controlplane.cli.core.errors import Exit
from controlplane.features.backup_files.services import files
from shared.text.units import MIB
from standalone.simulated_node import SimulatedNode
from tests.worlds.api.logins import PASSWORD
from tests.worlds.api.tenant_world import key_id_of
from tests.worlds.api.world import new_vm
from tests.worlds.integration.declared import LIMIT_S, Team, simulated_cluster

FSTAB, ROUTES = "/root/2/etc/fstab", ("files", "files/content")


def done(client: httpx.Client, request: str, body=None):
    answer = client.request(*request.split(), json=body, headers={"Prefer": "wait=60"})
    assert answer.is_success, answer.text
    return answer.json() if answer.content else None


class Site:
    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.login = stack.enter_context(simulated_cluster((SimulatedNode(name="n1"),)))
        self.admin = self.client(self.login["NOVACRON_TOKEN"])

    def client(self, token: str = "", **headers: str) -> httpx.Client:
        client = httpx.Client(
            base_url=f"{self.login['NOVACRON_ENDPOINT']}/api/v1",
            verify=ssl.create_default_context(cafile=self.login["NOVACRON_CA"]),
            headers=headers | ({"Authorization": f"Bearer {token}"} if token else {}),
            timeout=LIMIT_S,
            trust_env=False,
        )
        return self.stack.enter_context(client)

    def member(self, name: str, role: str, **place: str) -> httpx.Client:
        """Return the client of a new user, with an API key of the same name."""
        done(self.admin, "POST /users", {"name": name, "password": PASSWORD})
        done(self.admin, f"POST /users/{name}/actions/grant", {"role": role, **place})
        session = done(self.client(), "POST /sessions", {"user": name, "password": PASSWORD})
        key = done(self.client(session["access_token"]), "POST /api-keys", {"name": name})
        return self.client(key["token"])

    def read(self, client: httpx.Client, route: str, path: str, method: str = "GET", **query):
        url = f"/backups/{self.backup}/{route}"
        return until(
            lambda: client.request(method, url, params={"path": path, **query}),
            lambda answer: answer.status_code != 503,
        )


def until(ask, is_there):
    deadline_s = time.monotonic() + LIMIT_S
    while not is_there(answer := ask()):
        assert time.monotonic() < deadline_s, answer
        time.sleep(0.05)
    return answer


@pytest.fixture(scope="module")
def site():
    """The tenant red has a backup."""
    with ExitStack() as stack:
        site = Site(stack)
        target = {"name": "nightly", "vault": "v1", "url": "/backups"}
        done(site.admin, "POST /backup-targets", target)
        for name in ("red", "blue"):
            done(site.admin, "POST /tenants", {"name": name})
        site.admin.headers["X-Novacron-Tenant"] = "red"
        spec = {"boot": {"kernel": "tiny-kernel"}, "disks": [{"name": "root", "size_gib": 1}]}
        done(site.admin, "POST /vms", new_vm(**spec))
        done(site.admin, "POST /vms/web-1/actions/backup", {})
        site.backup = done(site.admin, "GET /backups")["items"][0]["id"]
        site.ada = site.member("ada", "operator", tenant="red")
        yield site


@pytest.fixture(scope="module")
def through_hub(site):
    hub = Site(site.stack)
    done(hub.admin, "POST /tenants", {"name": "red"})
    order = {"same": ["default", "red"], "endpoints": [site.login["NOVACRON_ENDPOINT"]]}
    token = done(site.admin, "POST /federation/join-tokens", order)["token"]
    done(hub.admin, "POST /cells", {"name": "rome", "token": token, "hub_name": "berlin"})
    client = hub.member("hedy", "operator", cell="rome")
    client.headers["X-Novacron-Tenant"] = "red"
    until(lambda: client.get(f"/backups/{site.backup}"), lambda answer: answer.is_success)
    return client


@pytest.fixture(params=["direct", "hub"])
def client(request, site):
    return site.ada if request.param == "direct" else request.getfixturevalue("through_hub")


@pytest.fixture
def slow_file(monkeypatch):
    """Adds /root/2/slow/file, whose download takes a minute."""
    monkeypatch.setitem(SAMPLES["2"], "slow/file", b"x" * 16 * MIB)
    monkeypatch.setattr(file_helpers, "_FRAMES_PER_BOOT", 1)


def test_only_operators_of_the_tenant_start_a_helper(site):
    before = done(site.admin, "GET /operations?kind=backup.browse")["items"]
    viewer = site.member("vera", "viewer", tenant="red")
    other = site.member("otto", "operator", tenant="blue")
    for route in ROUTES:
        answers = [site.read(user, route, FSTAB) for user in (site.client(), viewer, other)]
        assert [answer.status_code for answer in answers] == [401, 403, 404]
        assert "vms:export" in answers[1].json()["detail"]
    assert site.read(other, ROUTES[1], FSTAB, tenant="red").status_code == 404
    assert done(site.admin, "GET /operations?kind=backup.browse")["items"] == before


def test_listed_file_and_directory_are_downloaded(site, client):
    listed = site.read(client, "files", "/root/2/home/alice").json()["items"][0]
    file, head = (site.read(client, ROUTES[1], listed["path"], verb) for verb in ("GET", "HEAD"))
    directory = site.read(client, ROUTES[1], "/root/2/var")

    assert (file.content, head.content) == (b"This name is in Latin-1.\n", b"")
    for answer in (file, head):
        assert answer.headers["content-length"] == str(listed["size_bytes"])
        assert answer.headers["content-type"] == "application/octet-stream"
        assert answer.headers["content-disposition"].endswith("''caf%5Cxe9.txt")
    assert directory.headers["content-disposition"] == "attachment; filename*=UTF-8''var.tar"
    with tarfile.open(fileobj=io.BytesIO(directory.content)) as archive:
        assert archive.extractfile("var/log/syslog").read() == SAMPLES["2"]["var/log/syslog"]


def test_a_page_of_long_names_ends_early_and_loses_none(site, monkeypatch):
    def page(cursor=""):
        return site.read(site.ada, "files", "/root/2", cursor=cursor).json()

    whole = page()["items"]
    monkeypatch.setattr(files, "PAGE_CHARS_MAX", 10)
    pages = [page()]
    while cursor := pages[-1]["next_cursor"]:
        pages.append(page(cursor))
    assert [it["items"] for it in pages] == [[item] for item in whole]


@pytest.mark.parametrize(
    ("limit", "text"),
    [
        (f"{files.__name__}.TENANT_DOWNLOADS_MAX", "the tenant has 1 downloads"),
        ("agent.browse.helper.DOWNLOADS_MAX", "or download their directory"),
    ],
    ids=["tenant", "backup"],
)
def test_downloads_are_limited(site, monkeypatch, slow_file, limit, text):
    monkeypatch.setattr(limit, 1)
    assert site.read(site.ada, "files", FSTAB).is_success
    url = f"/backups/{site.backup}/{ROUTES[1]}?path=/root/2/slow/file"
    with site.ada.stream("GET", url) as first:
        assert first.is_success
        second = site.read(site.ada, ROUTES[1], FSTAB)
        assert (second.status_code, text in second.json()["detail"]) == (409, True)
    until(lambda: site.read(site.ada, ROUTES[1], FSTAB), lambda answer: answer.is_success)


def test_bad_path_is_a_problem(site, client):
    for path, status, text in (
        *((path, 422, "absolute path") for path in ("", "root/2", "/root/2/../1", "/root/2/\0")),
        *((rf"/root/2/{name}", 422, "absolute path") for name in (r"\x2e\x2e", r"a\x00")),
        ("/" + "x" * 4096, 422, "4096"),
        ("/swap/1", 404, "a disk (/root)"),
        ("/root/9/etc", 404, "nearest directory is /root"),
        (
            "/root/2/etc/\x1b\\xff/more",
            404,
            r"etc/\x1b\xff/more: the nearest directory is /root/2/etc",
        ),
        ("/root/2/" + "é" * 1000, 404, "nearest directory is /root/2"),
        ("/root/3", 409, "encrypted with LUKS"),
    ):
        for route in ROUTES:
            answer = site.read(client, route, path)
            problem = answer.json()
            said = problem["errors"][0]["message"] if status == 422 else problem["detail"]
            assert (answer.status_code, text in said) == (status, True), problem
    assert site.read(client, ROUTES[1], "/root").status_code == 422
    assert site.read(client, ROUTES[1], "/root/2/no", "HEAD").status_code == 404


def test_requests_are_audited_with_their_paths(site):
    site.read(site.ada, "files", "/root//2/./etc/")
    site.read(site.ada, "files/content", "/root/2/new\nline")
    records = done(site.admin, f"GET /audit-records?object={site.backup}&limit=500")["items"]
    found = {
        (it["action"], it["by"], change["after"]) for it in records for change in it["changes"]
    }

    assert ("backup.list_files", "ada", "/root/2/etc") in found
    assert ("backup.download_files", "ada", r"/root/2/new\x0aline") in found
    assert "/root/2/etc" in site.admin.get("/audit-records/export").text
    assert done(site.admin, "GET /audit-records/verification")["complete"]


def test_browser_downloads_with_its_cookie_which_other_sites_cannot_send(site):
    browser = site.client()
    page = {"Origin": site.login["NOVACRON_ENDPOINT"], "X-Novacron-Console": "1"}
    login = {"token": site.login["NOVACRON_TOKEN"], "browser": True}
    cookie = browser.post("/sessions", json=login, headers=page).headers["set-cookie"]

    assert "SameSite=Strict" in cookie
    assert site.read(browser, ROUTES[1], FSTAB, tenant="red").content == SAMPLES["2"]["etc/fstab"]
    assert site.read(browser, ROUTES[1], FSTAB, tenant="blue").status_code == 404


def assert_cut_off(site, client, path, event):
    site.read(client, "files", "/")
    url = f"/backups/{site.backup}/files/content"
    with client.stream("GET", url, params={"path": path}) as answer:
        assert answer.status_code == 200
        assert ("content-length" in answer.headers) == path.endswith("file")
        event()
        with pytest.raises(httpx.TransportError, match=r"without sending complete|reset|EOF"):
            answer.read()


@pytest.mark.parametrize("path", ["/root/2/slow/file", "/root/2/slow"])
def test_download_is_seen_to_be_cut_off_when_its_helper_ends(site, client, slow_file, path):
    def cancel():
        (helper,) = done(site.admin, "GET /operations?kind=backup.browse&state=running")["items"]
        done(site.admin, f"POST /operations/{helper['id']}/actions/cancel")

    assert_cut_off(site, client, path, cancel)


def test_revoked_key_ends_its_download(site, slow_file):
    rita = site.member("rita", "operator", tenant="red")
    revocation = f"DELETE /api-keys/{key_id_of(rita.headers['authorization'].split()[1])}"
    assert_cut_off(site, rita, "/root/2/slow", lambda: done(site.admin, revocation))
    assert site.read(site.ada, "files", FSTAB).is_success


def test_files_of_an_encrypted_vm_need_a_confirmation(site, tmp_path):
    owner = site.client(site.login["NOVACRON_TOKEN"], **{"X-Novacron-Tenant": "green"})
    done(site.admin, "POST /tenants", {"name": "green"})
    team = Team(site.login, tmp_path / "team")
    team.run("tenant", "key", "create", "green", "--without-backup")
    spec = {"boot": {"kernel": "tiny-kernel"}, "disks": [{"name": "root", "size_gib": 1}]}
    done(owner, "POST /vms", new_vm(**spec))
    done(owner, "POST /vms/web-1/actions/backup", {})
    backup = done(owner, "GET /backups")["items"][0]["id"]

    for route, query in (("files/content", {}), ("files", {"check_clear": True})):
        refused = owner.get(f"/backups/{backup}/{route}", params={"path": FSTAB, **query})
        assert refused.status_code == 422
        assert [fault["code"] for fault in refused.json()["errors"]] == ["leaves_in_clear"]
    assert done(owner, "GET /operations?kind=backup.browse")["items"] == []

    get = ("--tenant", "green", "backup", "get", backup, FSTAB, "--to", str(tmp_path / "fstab"))
    assert "--allow-clear" in team.run(*get, status=Exit.ERROR)
    team.run(*get, "--allow-clear")
    assert (tmp_path / "fstab").read_bytes() == SAMPLES["2"]["etc/fstab"]
