"""Tests the pages of identity providers, their rules, their people, and the trusts of programs."""

from __future__ import annotations

import pytest
from playwright.sync_api import Locator, Page, expect

from shared.records.identity import Role
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.samples.providers import ask
from tests.console.served_world import ServedWorld
from tests.sign_on.own_provider import CLIENT_ID, CLIENT_SECRET, ISSUER

PROVIDERS = "/access?tab=providers"


def fill_in(page: Page, verb: str, values: dict[str, str]) -> Locator:
    """Fill in the open form and send it; return its dialog."""
    form = page.get_by_role("dialog")
    for label, value in values.items():
        form.get_by_label(label, exact=True).fill(value)
    form.get_by_role("button", name=verb, exact=True).click()
    return form


def choose(page: Page, button: str, item: str) -> None:
    page.get_by_role("button", name=button).click()
    page.get_by_role("menuitem", name=item).click()


def test_a_provider_is_added_mended_and_given_a_rule(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    page = open_page(site, PROVIDERS)
    choose(page, "Add provider", "OpenID Connect")
    values = {"Name": "staff", "Issuer": ISSUER, "Client ID": CLIENT_ID, "Client secret": "old"}
    dialog = fill_in(page, "Add", values)
    expect(page.locator(".card", has_text="Values to register at staff")).to_contain_text(
        f"{site.url}/login"
    )

    page.get_by_role("button", name="Test staff").click()
    expect(page.get_by_role("alert")).to_contain_text("secret")
    choose(page, "Actions for staff", "Change secret")
    fill_in(page, "Save", {"Client secret": CLIENT_SECRET})
    page.get_by_role("button", name="Test staff").click()
    expect(dialog).to_contain_text(f"{ISSUER} responds")
    dialog.get_by_role("button", name="Done").click()

    page.get_by_role("button", name="Add rule").click()
    fill_in(page, "Assign", {"Group": "6f1c", "Label": "Web team"})
    expect(page.get_by_role("region", name="Rules of staff")).to_contain_text("6f1c Web team")
    (rule,) = ask(site, "GET", "/identity-providers/staff")["rules"]
    assert (rule["role"], rule["tenant"]) == ("operator", "default")


@pytest.mark.long
def test_a_directory_is_added_changed_and_deleted(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    page = open_page(site, PROVIDERS)
    choose(page, "Add provider", "Active Directory")
    form = fill_in(page, "Add", {"Name": "branch", "Servers": "dc1", "Base DN": "x", "CA": "y"})
    expect(form.locator("[aria-invalid=true]")).to_have_count(3)
    assert barriers(page) == {}
    fill_in(page, "Add", {"Servers": "ldaps://dc1.test", "Base DN": "DC=a,DC=test", "CA": ""})
    settings = page.locator(".card", has_text="Settings of branch")
    expect(settings).to_contain_text("DC=a,DC=test")

    choose(page, "Actions for branch", "Edit settings")
    fill_in(page, "Save", {"Servers": "ldaps://dc1.test ldaps://dc2.test"})
    expect(settings).to_contain_text("ldaps://dc1.test, ldaps://dc2.test")

    choose(page, "Actions for branch", "Delete")
    fill_in(page, "Delete", {"Type branch to confirm": "branch"})
    expect(page.get_by_role("row").filter(has_text="branch")).to_have_count(0)


@pytest.mark.long
def test_a_tenant_admin_manages_the_rules_of_their_tenant_alone(
    site: ServedWorld, open_page: Open
) -> None:
    web = ask(site, "POST", "/tenants", {"name": "web"})["id"]
    page = open_page(site, PROVIDERS, cookie=site.user_cookie("eve", Role.TENANT_ADMIN, web))
    rules = page.locator(".card", has_text="Rules of company")
    expect(rules).to_contain_text("Rules map groups")
    expect(page.get_by_role("button", name="Add provider")).to_be_disabled()
    expect(page.get_by_text(ISSUER)).to_have_count(0)

    page.get_by_role("button", name="Add rule").click()
    expect(page.get_by_label("Scope", exact=True).get_by_role("option")).to_have_text(
        ["tenant web"]
    )
    fill_in(page, "Assign", {"Group": "devs"})
    expect(rules.get_by_role("cell")).to_have_text(["devs", "operator", "web", "Revoke"])

    rules.get_by_role("button", name="Revoke").click()
    fill_in(page, "Revoke", {})
    expect(rules).to_contain_text("Rules map groups")
    left = ask(site, "GET", "/identity-providers/company")["rules"]
    assert [each["group"] for each in left] == ["ops"]


@pytest.mark.long
def test_roles_by_hand_and_of_groups_are_told_apart(site: ServedWorld, open_page: Open) -> None:
    page = open_page(site, "/access?tab=users")
    page.get_by_role("button", name="Add user").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Login method").select_option("office")
    fill_in(page, "Add", {"Name": "lovelace", "Subject": "guid-ada"})
    form.get_by_label("Role").select_option("viewer")
    fill_in(page, "Assign", {})
    row = page.get_by_role("row").filter(has_text="lovelace")
    expect(row).to_contain_text("viewer in default")

    ask(site, "POST", "/sessions", {"provider": "office", "user": "ada", "password": "ada's own"})

    expect(row).to_contain_text("viewer in default assigned directly")
    expect(row).to_contain_text("operator in default from group ops of office")
    page.get_by_role("link", name="Tenants").click()
    page.get_by_role("button", name="Members").click()
    expect(row).to_contain_text("through an SSO group")


@pytest.mark.long
def test_a_trust_in_an_issuer_of_programs_is_added_and_ended(
    site: ServedWorld, open_page: Open
) -> None:
    ask(site, "POST", "/service-accounts", {"name": "ci"})
    page = open_page(site, PROVIDERS)
    choose(page, "Add provider", "Workload identity")
    form = fill_in(page, "Add", {"Name": "github", "Issuer": "https://tokens.example.test"})
    expect(page.locator(".card", has_text="Values to register at github")).to_contain_text(
        "novacron:"
    )

    page.get_by_role("link", name="Service accounts").click()
    page.get_by_role("button", name="Add trust").click()
    form.get_by_label("Service account").select_option(label="ci")
    form.get_by_label("Provider").select_option("github")
    fill_in(page, "Add", {"Claims": "sub=a\nsub=b\nref"})
    expect(form.get_by_role("alert")).to_contain_text("sub appears twice")
    expect(form.get_by_role("alert")).to_contain_text("ref must have the form NAME=VALUE")
    assert barriers(page) == {}
    fill_in(page, "Add", {"Claims": "repository = acme/infra\n\nsub=a=b, c\n"})
    trusts = page.get_by_role("region", name="Trusts")
    expect(trusts).to_contain_text("repository=acme/infra")
    (trust,) = ask(site, "GET", "/service-accounts/ci")["trusts"]
    assert trust["claims"] == {"repository": "acme/infra", "sub": "a=b, c"}

    trusts.get_by_role("button", name="Revoke").click()
    fill_in(page, "Revoke", {})
    expect(trusts).to_have_count(0)


@pytest.mark.long
def test_an_event_of_a_provider_leads_to_its_page(site: ServedWorld, open_page: Open) -> None:
    page = open_page(site, "/")
    event = page.locator(
        ".event", has_text="identity provider office now grants a role to group ops"
    )

    event.get_by_role("link", name="office").click()

    expect(page.get_by_role("heading", name="Rules of office")).to_be_visible()


@pytest.mark.long
def test_an_account_is_changed_and_enabling_names_its_keys(
    site: ServedWorld, open_page: Open
) -> None:
    ask(site, "POST", "/users", {"name": "person"})
    ask(site, "POST", "/service-accounts", {"name": "robot"})
    ask(site, "POST", "/api-keys", {"name": "nightly", "service_account": "robot"})
    ask(site, "PATCH", "/service-accounts/robot", {"disabled": True})
    page = open_page(site, PROVIDERS)

    page.get_by_role("link", name="Users").click()
    choose(page, "Actions for person", "Rename")
    fill_in(page, "Rename", {"Name": "ivan"})
    choose(page, "Actions for ivan", "Link SSO login")
    expect(fill_in(page, "Save", {"Subject": "u1"})).to_have_count(0)
    assert [login["subject"] for login in ask(site, "GET", "/users/ivan")["logins"]] == ["u1"]

    page.get_by_role("link", name="Service accounts").click()
    page.get_by_role("button", name="Actions for robot").click()
    page.get_by_role("menuitemcheckbox", name="Disabled").click()
    question = page.get_by_role("dialog").or_(page.get_by_role("alertdialog"))
    expect(question).to_contain_text("nightly")
    question.get_by_role("button", name="Enable").click()
    expect(question).to_have_count(0)
    assert not ask(site, "GET", "/service-accounts/robot")["disabled"]
