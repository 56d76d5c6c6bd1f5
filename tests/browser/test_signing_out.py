"""
A login ends when it should, and a tab follows changes of authentication.

These tests also run in Firefox, whose events for leaving a page and for the Back button
differ from Chromium's.
"""

import shutil
from contextlib import closing

import pytest

from kvd.client.sync import Client
from tests.browser.data import put, put_v3, write
from tests.browser.firefox import launch_firefox
from tests.browser.tabs import ChromiumTab, FirefoxTab
from tests.integration.conftest import require
from tests.support.guarded_site import enable_auth

KEY = "#/v3/anna/key"


@pytest.fixture
def member(make_members):
    (member,) = make_members(1)
    put_v3(member, {"anna/key": "private"})
    return member


@pytest.fixture(scope="module")
def firefox(tmp_path_factory):
    program = shutil.which("firefox-esr")
    require(program is not None, "firefox-esr")
    with launch_firefox(program, tmp_path_factory.mktemp("firefox")) as session:
        yield session


@pytest.fixture(
    params=["chromium", pytest.param("firefox", marks=pytest.mark.exhaustive)]
)
def tab(request, member):
    if request.param == "firefox":
        with closing(FirefoxTab(request.getfixturevalue("firefox"))) as tab:
            tab.open(f"{member.url}/ui/{KEY}")
            yield tab
    else:
        opened = request.getfixturevalue("visit")(member.url, KEY)
        opened.expected += ["40[013]", "favicon"]
        yield ChromiumTab(opened)
        opened.requests.clear()  # They may have gone to two hosts.


def expect_key(tab, value="private"):
    tab.expect_text("#keys .lines", value)


def expect_signed_out(tab):
    tab.expect_text("#sign-in", "User name")
    assert "private" not in tab.text_of("body")
    assert tab.evaluate("sessionStorage.length") == 0


def test_signing_out_at_one_address_ends_the_login_at_another(tab, member, link):
    enable_auth(member)
    tab.sign_in("root")
    expect_key(tab)
    tab.reload()
    if not tab.evaluate("'onpageswap' in window"):  # A reload then looks like leaving.
        tab.sign_in("root")
    expect_key(tab)
    tab.open(f"{link.url}/ui/{KEY}")
    tab.sign_in("root")
    tab.click("root")
    tab.click("Sign out")
    expect_signed_out(tab)
    tab.go_back()
    assert tab.evaluate("location.origin") == member.url
    expect_signed_out(tab)


def test_leaving_the_page_removes_the_stored_password(tab, member):
    enable_auth(member)
    tab.sign_in("root")
    expect_key(tab)
    tab.open(f"{member.url}/metrics")
    assert tab.evaluate("sessionStorage.length") == 0
    tab.go_back()
    expect_signed_out(tab)


def test_tab_follows_a_new_password_and_the_end_of_authentication(tab, member):
    enable_auth(member)
    tab.sign_in("anna")
    expect_key(tab)
    with Client([member.url], auth=("root", "secret")) as root:
        root.call("auth/user/changepw", {"name": "anna", "password": "new"})
        tab.expect_text("#sign-in", "password was changed")
        tab.click("Cluster")
        tab.expect_text("h1", "is healthy")
        tab.go_back()
        tab.sign_in("anna", "new")
        expect_key(tab)
        root.call("auth/disable", {})
    put_v3(member, {"anna/key": "public"})
    expect_key(tab, "public")
    tab.click("anna")
    tab.click("Sign out")
    expect_key(tab, "public")


def test_root_of_v2_alone_reads_both_key_spaces(tab, member):
    put(member, "/key", "of v2")
    write(member, "PUT", "/v2/auth/users/root", '{"user":"root","password":"secret"}')
    write(member, "PUT", "/v2/auth/enable")
    tab.open("about:blank")
    tab.open(f"{member.url}/ui/#/keys/key")
    tab.sign_in("root")
    expect_key(tab, "of v2")
    tab.open(f"{member.url}/ui/{KEY}")
    tab.expect_text("article h1", "v3 anna/key")
    expect_key(tab)
