"""Browser tests for the web UI over TLS, with HTTP/2 and client certificates."""

import json
from contextlib import suppress

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3, write
from tests.support.polling import until
from tests.support.servers import HOST, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return CertificateDirectory(tmp_path_factory.mktemp("files"))


@pytest.fixture
def start(files, tmp_path):
    """Return a function that starts a TLS member, optionally requiring client certs."""
    started = []

    def start(*, requires_certificate: bool) -> tuple:
        (member,) = tls_cluster(tmp_path, files, 1)
        if not requires_certificate:
            member.options["client-transport-security"] = {
                "cert-file": files.file("server.pem"),
                "key-file": files.file("server.key"),
            }
        started.append(member)
        start_all([member])
        put(member, "/web/title", "Orders")
        return member, f"https://{HOST}:{secure_port(member)}"

    yield start
    kill_all(started)


def test_live_updates_work_over_http2(visit, start):
    member, url = start(requires_certificate=False)
    page = visit(url, "#/keys/web/title", ignore_https_errors=True).page
    expect(page.locator("#keys .lines")).to_have_text("Orders")
    put(member, "/web/title", "Our orders")
    expect(page.locator("#keys .lines")).to_have_text("Our orders")
    assert (
        page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol")
        == "h2"
    )


def test_browser_reaches_a_starting_member_over_http2(visit, files, tmp_path):
    member, _ = members = tls_cluster(tmp_path, files, 2)
    member.options["client-transport-security"] = {
        "cert-file": files.file("server.pem"),
        "key-file": files.file("server.key"),
    }

    def is_live():
        with suppress(OSError):
            return member.fetch("/livez")[0] == 200

    try:
        start_all(members)
        kill_all(members)
        member.start()
        until(is_live)
        url = f"https://{HOST}:{secure_port(member)}"
        page = visit(url, "", ignore_https_errors=True).page
        expect(page.locator("body")).to_contain_text(member.name)
        protocol = "performance.getEntriesByType('navigation')[0].nextHopProtocol"
        assert page.evaluate(protocol) == "h2"
        page.close()
    finally:
        kill_all(members)


def test_client_certificate_identifies_the_user(visit, start, files):
    member, url = start(requires_certificate=True)
    for user in ("root", "anna"):
        body = json.dumps({"user": user, "password": "x"})
        write(member, "PUT", f"/v2/auth/users/{user}", body)
    write(member, "PUT", "/v2/auth/enable")
    shown = {
        "origin": url,
        "certPath": files.file("client-anna.pem"),
        "keyPath": files.file("client-anna.key"),
    }
    opened = visit(url, ignore_https_errors=True, client_certificates=[shown])
    opened.expected.append("403")  # she has no role
    expect(opened.page.get_by_text("anna (client certificate)")).to_be_visible()


def test_client_certificate_lets_a_v3_user_read_keys(visit, start, files):
    member, url = start(requires_certificate=True)
    put_v3(member, {"key": "for anna"})
    for path, body in (
        ("role/add", {"name": "root"}),
        ("user/add", {"name": "root", "password": "x"}),
        ("user/add", {"name": "anna", "password": "x"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("user/grant", {"user": "anna", "role": "root"}),
        ("enable", {}),
    ):
        write(member, "POST", f"/v3/auth/{path}", json.dumps(body))
    shown = {
        "origin": url,
        "certPath": files.file("client-anna.pem"),
        "keyPath": files.file("client-anna.key"),
    }
    options = {"ignore_https_errors": True, "client_certificates": [shown]}
    page = visit(url, "#/v3/key", **options).page
    expect(page.locator("#keys .lines")).to_have_text("for anna")
    expect(page.locator("#keys .sheet-head").last).to_contain_text("1 change")
