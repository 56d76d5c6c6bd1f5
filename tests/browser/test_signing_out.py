"""A login ends when it should, and a tab follows changes of authentication."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from kvd.client.sync import Client
from tests.browser.data import put, put_v3, write
from tests.browser.visit import sign_in
from tests.support.guarded_site import enable_auth

KEY = "#/v3/anna/key"


@pytest.fixture
def member(make_members):
    (member,) = make_members(1)
    put_v3(member, {"anna/key": "private"})
    return member


@pytest.fixture
def opened(visit, member):
    opened = visit(member.url, KEY)
    opened.expected.append("40[013]")
    return opened


def expect_key(page):
    expect(page.locator("#keys .lines")).to_have_text("private")


def test_signing_out_at_one_address_ends_the_login_at_another(opened, member, link):
    page = opened.page
    enable_auth(member)
    sign_in(page, "root")
    expect_key(page)
    page.reload()
    expect_key(page)
    page.goto(f"{link.url}/ui/{KEY}")
    sign_in(page, "root")
    page.get_by_role("button", name="root").click()
    page.get_by_role("button", name="Sign out").click()
    page.go_back()
    opened.requests.clear()  # They went to two hosts.
    expect(page.get_by_label("User name")).to_be_visible()
    assert page.evaluate("sessionStorage.length") == 0


def test_leaving_the_page_removes_the_stored_password(opened, member):
    enable_auth(member)
    sign_in(opened.page, "root")
    expect_key(opened.page)
    opened.expected.append("favicon")
    opened.page.goto(f"{member.url}/version")
    assert opened.page.evaluate("sessionStorage.length") == 0


def test_tab_follows_a_new_password_and_the_end_of_authentication(opened, member):
    page = opened.page
    enable_auth(member)
    sign_in(page, "anna")
    expect_key(page)
    with Client([member.url], auth=("root", "secret")) as root:
        root.call("auth/user/changepw", {"name": "anna", "password": "new"})
        expect(page.get_by_role("alert")).to_contain_text("password was changed")
        page.get_by_role("link", name="Cluster").click()
        expect(page.locator("h1")).to_contain_text("is healthy")
        page.go_back()
        sign_in(page, "anna", "new")
        expect_key(page)
        root.call("auth/disable", {})
    put_v3(member, {"anna/key": "public"})
    expect(page.locator("#keys .lines")).to_have_text("public")
    page.get_by_role("button", name="anna").click()
    page.get_by_role("button", name="Sign out").click()
    expect(page.locator("#keys .lines")).to_have_text("public")


def test_root_of_v2_alone_reads_both_key_spaces(opened, member):
    put(member, "/key", "private")
    write(member, "PUT", "/v2/auth/users/root", '{"user":"root","password":"secret"}')
    write(member, "PUT", "/v2/auth/enable")
    page = opened.go("#/keys/key")
    sign_in(page, "root")
    expect_key(page)
    page.goto(f"{member.url}/ui/{KEY}")
    expect(page.locator("article h1")).to_have_text("v3 anna/key")
    expect_key(page)
