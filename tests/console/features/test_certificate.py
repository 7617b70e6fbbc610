"""Tests the card of the public certificate."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.worlds.api.world import BORN
from tests.worlds.features.certificates import HOST, Issued


def test_a_certificate_is_uploaded_ordered_and_removed(site, open_page, expected):
    expected.append("422 for PUT")
    page = open_page(site, "/cluster?tab=settings")
    card, form = page.locator(".card", has_text="TLS certificate"), page.get_by_role("dialog")
    page.locator(".card", has_text="Public URL and proxies").get_by_role("button").click()
    form.get_by_label("Public URL").fill(f"https://{HOST}")
    form.get_by_role("button", name="Save").click()

    issued = Issued(start=BORN.replace(year=2020), days=36500)
    card.get_by_role("button", name="Upload").click()
    form.get_by_label("Certificate chain").fill(issued.pem)
    form.get_by_label("Private key").fill(Issued().key_pem)
    form.get_by_role("button", name="Upload").click()
    expect(form).to_contain_text("not match the certificate")
    form.get_by_label("Private key").fill(issued.key_pem)
    form.get_by_role("button", name="Upload").click()
    expect(card).to_contain_text(f"CN={HOST}")

    card.get_by_role("button", name="ACME").click()
    form.get_by_label("ACME directory").fill("https://ca.test/directory")
    form.get_by_role("button", name="Order").click()
    expect(form).to_contain_text("agree to them")
    form.get_by_label("I agree").check()
    form.get_by_role("button", name="Order").click()
    expect(card).to_contain_text("in progress")
    for verb in ("Renew", "Remove"):
        card.get_by_role("button", name=verb).click()
        form.get_by_role("button", name=verb).click()
    expect(card).to_contain_text("the cluster's own CA")
