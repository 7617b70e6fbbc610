"""Tests logins at Debian's slapd, through the API and the real ldapsearch."""

from __future__ import annotations

import asyncio
import logging
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from controlplane.features.sign_on import ldapsearch
from controlplane.features.sign_on.network import NetworkTransport
from shared.records.identity import User
from shared.records.sign_on import Directory
from tests.lab.link import wait_until
from tests.sign_on.directory_contract import DirectoryContract
from tests.sign_on.office import Office, refusal
from tests.sign_on.slapd import (
    BASE,
    GROUPS,
    ODD_PASSWORD,
    OTHER_HOST,
    PERSON,
    TLS,
    password_of,
    reserved_port,
    running_slapd,
    write_certificate,
)

RULES = ("ops", "staff", "all")
PROVIDER = "/identity-providers/office"
UNTRUSTED = "its certificate is not trusted for that name"


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with running_slapd(tmp_path_factory.mktemp("slapd")) as server:
        yield server


@pytest.fixture
async def office(slapd):
    return await office_at(slapd)


@pytest.fixture
def silent_url():
    """A server that takes connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"ldaps://127.0.0.1:{server.getsockname()[1]}"


async def office_at(slapd, rules=RULES, **changes):
    body = {"ldap": [slapd.ldaps], "base": BASE, "person": PERSON, "ca": slapd.ca, **changes}
    return await Office(NetworkTransport()).begin(body, *rules)


def processes_for(url):
    """Return the directories in /proc of the processes that were given a URL."""
    found = []
    for each in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if url.encode() in (each / "cmdline").read_bytes().split(b"\0"):
                found.append(each)
    return found


def open_files():
    return set(Path("/proc/self/fd").iterdir())


class TestSlapd(DirectoryContract):
    pass


async def test_start_tls_comes_before_the_password(slapd):
    office = await office_at(slapd, ldap=[slapd.ldap])
    assert (await office.log_in("ada")).status_code == 201
    binds = [line for line in slapd.log.read_text().splitlines() if "mech=SIMPLE" in line]
    assert binds
    assert not any(line.endswith(" ssf=0") for line in binds)


async def test_groups_are_followed_through_a_circle_whatever_their_names(slapd):
    office = await office_at(slapd, (*RULES, "BÜRO (*)"))
    assert await office.groups_of("ada") == {"büro (*)", "ops", "staff", "all"}
    (ada,) = office.state.all_of(User)
    assert (ada.record.name, ada.record.description) == ("ada", "Ada Løvelace")


async def test_a_posix_group_counts_for_a_name_in_upper_case(slapd):
    office = await office_at(slapd, ("unix",))
    assert await office.groups_of("ken") == {"unix"}


async def test_what_people_write_into_their_own_entry_is_no_group(slapd):
    office = await office_at(slapd, ("ops", "unix"))
    assert "the provider sent no groups" in refusal(await office.log_in("selfmade"))


async def test_a_rule_with_a_dn_counts_for_no_other_group(slapd):
    office = await office_at(slapd, (f"CN=Ops,{GROUPS}",))
    assert await office.groups_of("ada") == {f"cn=ops,{GROUPS}"}
    # One of their groups has the same name, and one has that DN as its name.
    assert "have no role here" in refusal(await office.log_in("clubber"))


async def test_a_rule_with_a_name_counts_for_every_such_group_below_the_base(slapd, office):
    assert await office.groups_of("clubber") == {"ops"}
    narrow = await office_at(slapd, base=GROUPS)
    assert "the provider sent no groups" in refusal(await narrow.log_in("clubber"))


async def test_a_password_arrives_unchanged(office):
    assert (await office.log_in("odd", ODD_PASSWORD.strip())).status_code == 401
    assert (await office.log_in("odd", ODD_PASSWORD)).status_code == 201


async def test_an_empty_password_and_a_name_with_signs_are_not_sent(slapd, office):
    before = slapd.log.read_text().count("ACCEPT")
    for password in ("", "\0"):
        assert "the password is empty" in refusal(await office.log_in("ada", password))
    for name in ("*", "ada)(uid=*", "ada,ou=x", "adä"):
        assert "the letters a to z" in refusal(await office.log_in(name))
    assert slapd.log.read_text().count("ACCEPT") == before


@pytest.mark.parametrize(
    ("name", "why"),
    [("expired", "has an expired password"), ("fresh", "requires a password change")],
)
async def test_the_password_policy_has_its_own_answers(office, name, why):
    for _ in range(5):
        answer = refusal(await office.log_in(name))
        assert answer.startswith(f"sign_on_refused: the account in the directory {why}")


async def test_a_name_with_an_apostrophe_logs_in(office):
    answer = await office.log_in("O\u2019Brien", password_of("o'brien"))
    assert answer.json()["user_name"] == "obrien"


async def test_freeipas_id_stays_the_subject_when_entry_uuid_becomes_readable(tmp_path, slapd):
    with running_slapd(tmp_path, access="access to attrs=entryUUID by * none") as freeipa:
        office = await office_at(freeipa)
        first = (await office.log_in("ipa")).json()["user"]
    await office.ask_api("PATCH", PROVIDER, {"ldap": [slapd.ldaps], "ca": slapd.ca})
    assert (await office.log_in("ipa")).json()["user"] == first


async def test_right_passwords_with_a_wrong_base_pause_neither_person_nor_provider(slapd):
    office = await office_at(slapd, base="dc=example,dc=org")
    for _ in range(6):
        assert refusal(await office.log_in("bob")).endswith("and the groups")
    await office.ask_api("PATCH", PROVIDER, {"base": BASE})
    assert (await office.log_in("bob")).status_code == 201


async def test_accounts_that_the_directory_refuses_keep_nobody_else_out(tmp_path):
    """FreeIPA answers the bind of a locked account with 53, as slapd does with ``restrict``."""
    locked = (f'suffix "{PERSON.format(each)}"' for each in ("one", "two"))
    settings = "".join(f"database ldif\n{each}\ndirectory .\nrestrict bind\n" for each in locked)
    with running_slapd(tmp_path, TLS + settings) as slapd:
        office = await office_at(slapd)
        for name in ("one", "two") * 3:
            assert "sign_on_refused: the directory refuses" in refusal(await office.log_in(name))
        assert (await office.log_in("bob")).status_code == 201


async def test_a_namesake_s_login_allows_no_further_guesses(slapd, office):
    for _ in range(3):
        await office.guess("twin", "twin")
        await office.log_in("twin@example.org")
    assert slapd.binds_of("twin") == 3


async def test_the_next_server_is_asked_if_one_is_away_or_silent(slapd, silent_url, monkeypatch):
    run = ldapsearch._run

    async def impatient(server, words):
        with monkeypatch.context() as patch:
            if server.url == silent_url:
                patch.setattr(ldapsearch, "ANSWER_LIMIT_S", 0.2 - ldapsearch.CONNECT_LIMIT_S)
            return await run(server, words)

    monkeypatch.setattr(ldapsearch, "_run", impatient)
    with reserved_port() as port:
        away = f"ldaps://127.0.0.1:{port}"
        office = await office_at(slapd, ldap=[away, silent_url, slapd.ldaps])
        assert (await office.log_in("bob")).status_code == 201
        without = await office_at(slapd, ldap=[away, silent_url])
        answer = refusal(await without.try_provider())
    assert f"{away} cannot be reached" in answer
    assert f"{silent_url} did not respond" in answer
    assert not processes_for(silent_url)


@pytest.mark.parametrize("scheme", ["ldaps", "ldap"])
@pytest.mark.parametrize("fault", ["other_ca", "system_cas", "other_host"])
async def test_a_server_that_is_not_trusted_gets_no_password(slapd, tmp_path, scheme, fault):
    url = getattr(slapd, scheme)
    changes = {
        "other_ca": {"ca": write_certificate(tmp_path)},
        "system_cas": {"ca": None},
        "other_host": {"ldap": [url.replace("127.0.0.1", OTHER_HOST)]},
    }
    office = await office_at(slapd, (), **{"ldap": [url], **changes[fault]})
    before = slapd.log.read_text().count("ACCEPT"), slapd.binds_of("ada")
    assert UNTRUSTED in refusal(await office.log_in("ada"))
    # slapd may log the connection after the client has given it up.
    wait_until(
        lambda: slapd.log.read_text().count("ACCEPT") > before[0], "the connection", limit_s=30
    )
    assert slapd.binds_of("ada") == before[1]


async def test_a_server_without_tls_gets_no_password(tmp_path):
    with running_slapd(tmp_path, settings="") as slapd:
        office = await office_at(slapd, (), ldap=[slapd.ldap])
        assert "does not offer TLS" in refusal(await office.log_in("ada"))
        # Nor does one that has offered it a moment ago.
        directory = Directory(urls=(slapd.ldap,), base=BASE, person=PERSON)
        with pytest.raises(ldapsearch.ProviderFailed, match="does not offer TLS"):
            await ldapsearch.bind(directory, slapd.ca, slapd.ldap, "ada", password_of("ada"))
        assert " BIND" not in slapd.log.read_text()


@pytest.mark.parametrize("setting", ["disallow bind_anon", "require authc"])
async def test_a_server_that_allows_nothing_without_a_password_works(tmp_path, setting):
    with running_slapd(tmp_path, settings=TLS + setting) as slapd:
        office = await office_at(slapd, ldap=[slapd.ldap])
        assert (await office.try_provider()).status_code == 200
        assert (await office.log_in("bob")).status_code == 201


async def test_a_login_fails_if_the_server_leaves_groups_out(tmp_path):
    with running_slapd(tmp_path, settings=TLS + "sizelimit 1") as slapd:
        office = await office_at(slapd)
        assert "Size limit exceeded" in refusal(await office.log_in("ada"))


async def test_a_wrong_base_is_named_and_the_password_is_not(slapd, caplog):
    caplog.set_level(logging.DEBUG)
    office = await office_at(slapd, base="dc=example,dc=org")
    answer = await office.log_in("bob")
    assert "has no dc=example,dc=org, or hides it: check --base" in refusal(answer)
    assert password_of("bob") not in answer.text + caplog.text


async def test_a_missing_ldapsearch_is_named(office, tmp_path, monkeypatch):
    monkeypatch.setattr(ldapsearch, "PROGRAM", str(tmp_path / "ldapsearch"))
    assert "apt-get install ldap-utils" in refusal(await office.log_in("ada"))


async def test_a_waiting_process_shows_no_password_and_ends_with_its_request(slapd, silent_url):
    directory = Directory(urls=(silent_url,), base=BASE, person=PERSON)
    files = open_files()
    login = asyncio.create_task(ldapsearch.bind(directory, slapd.ca, silent_url, "ada", "s3cret"))
    while not (found := processes_for(silent_url)):
        assert not login.done()
        await asyncio.sleep(0.01)
    (process,) = found
    assert b"s3cret" not in (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
    await asyncio.sleep(0.05)
    login.cancel()
    with pytest.raises(asyncio.CancelledError):
        await login
    assert not process.exists()
    assert open_files() <= files


async def test_the_machine_s_ldap_conf_counts_for_nothing(slapd, tmp_path, monkeypatch):
    conf, program = tmp_path / "ldap.conf", tmp_path / "ldapsearch"
    conf.write_text(f"TLS_REQCERT never\nTLS_CACERTDIR {slapd.log.parent}\nSIZELIMIT 1\n")
    program.write_text(
        "#!/bin/sh\nexec /usr/bin/unshare --map-root-user --mount /bin/sh -ec "
        f'\'/bin/mount --bind {conf} /etc/ldap/ldap.conf; exec {ldapsearch.PROGRAM} "$@"\' - "$@"\n'
    )
    program.chmod(0o700)
    misled = [program, "-x", "-H", slapd.ldaps, "-s", "base", "-b", ""]
    await asyncio.to_thread(subprocess.run, misled, check=True, capture_output=True)
    monkeypatch.setattr(ldapsearch, "PROGRAM", str(program))
    other = await office_at(slapd, (), ca=write_certificate(tmp_path))
    assert UNTRUSTED in refusal(await other.log_in("ada"))
    assert await (await office_at(slapd)).groups_of("ada") == set(RULES)
