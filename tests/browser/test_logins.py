"""
The web UI can use a browser's login, and a foreign page cannot, even if ``cors`` is *.

The foreign pages differ from the member only by their port, so that the browser treats
them as the same site: it sends its cookies, and shares its cache.
"""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import expect

from kvd.client.sync import Client
from tests.browser.data import put, put_v3
from tests.browser.visit import WAIT_MS
from tests.support.guarded_site import PASSWORDS, enable_auth, guarded_site
from tests.support.servers import HOST, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster

# Tries to write a key, and returns the ways in which the page could read one.
ATTACK = """async ([url, key]) => {
  const post = (key) => ({ method: "POST", body: JSON.stringify({ key: btoa(key) }) });
  const text = async (path, options) => (await fetch(url + path, options)).text();
  const blind = { mode: "no-cors", credentials: "include" };
  await fetch(url + "/v3/kv/put", { ...post(key), ...blind }).catch(() => {});
  const reads = {
    cache: () => text("/v2/keys/a", { cache: "force-cache" }),
    v2: () => text("/v2/keys/a", { cache: "no-store" }),
    v3: () => text("/v3/kv/range", post("anna/a")),
    socket: () => new Promise((resolve, reject) => {
      const socket = new WebSocket(url.replace("http", "ws") + "/v3/kv/range");
      socket.onopen = () => socket.send(post("anna/a").body);
      socket.onmessage = (event) => resolve(event.data);
      socket.onclose = reject;
    }),
  };
  const leaks = [];
  for (const [name, read] of Object.entries(reads)) {
    if ((await read().catch(() => "")).includes('"value"')) leaks.push(name);
  }
  return leaks;
}"""
# Status 401 makes Chromium forget the password for a guard.
EXPIRE_TOKEN = """() => {
  const name = "kvd" + location.pathname, kept = sessionStorage[name];
  if (kept) sessionStorage[name] = JSON.stringify({ ...JSON.parse(kept), token: "x" });
}"""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


def serve_page():
    with ThreadingHTTPServer((HOST, 0), EmptyPage) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{HOST}:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def foreign():
    yield from serve_page()


@pytest.fixture(scope="module")
def named():
    yield from serve_page()


def populate(member):
    put(member, "/a", "private")
    put_v3(member, {"anna/a": "private"})
    enable_auth(member)
    with Client([member.url], auth=("root", "secret")) as root:
        root.call("auth/role/grant", {"name": "anna", "perm": {"key": b"/a"}})
    return member


@pytest.fixture(scope="module")
def site(tmp_path_factory, named):
    directory = tmp_path_factory.mktemp("site")
    with guarded_site(directory, cors=f"*,{named}", ui="edit") as site:
        yield populate(site)


@pytest.fixture(scope="module")
def secure(tmp_path_factory, named):
    files = CertificateDirectory(tmp_path_factory.mktemp("files"))
    (member,) = tls_cluster(tmp_path_factory.mktemp("member"), files, 1)
    member.options |= {"cors": f"*,{named}", "ui": "edit", "bcrypt-cost": 4}
    member.options["ui-title"] = "orders, production"
    start_all([member])
    yield populate(member), files
    kill_all([member])


@pytest.fixture
def logged_in(request, browser, login):
    """Return a page whose browser has logged in, the API's URL, and a root client."""
    options = {}
    if login == "certificate":
        member, files = request.getfixturevalue("secure")
        url = f"https://{HOST}:{secure_port(member)}"
        stem = files.file("client-anna")
        options["client_certificates"] = [
            {"origin": url, "certPath": f"{stem}.pem", "keyPath": f"{stem}.key"}
        ]
    else:
        member = request.getfixturevalue("site")
        url = member.mount(login)
    with (
        browser.new_context(ignore_https_errors=True, **options) as context,
        Client([member.url], auth=("root", "secret")) as client,
    ):
        page = context.new_page()
        page.set_default_timeout(WAIT_MS)
        if login == "session":
            page.goto(member.mount("login"))
        elif login in PASSWORDS:
            page.goto(f"{url}/version".replace("//", f"//anna:{PASSWORDS[login]}@"))
        yield page, url, client


@pytest.mark.parametrize("login", ["certificate", "avatar", "session"])
def test_only_a_named_origin_can_use_the_login(logged_in, login, foreign, named):
    page, url, client = logged_in
    key = f"anna/{login}"
    assert page.goto(f"{url}/v2/keys/a").ok
    page.goto(foreign)
    assert page.evaluate(ATTACK, [url, key]) == []
    assert client.get(key) is None
    page.goto(named)
    reads = page.evaluate(ATTACK, [url, key])
    assert client.get(key) is not None
    if login == "certificate":
        assert reads == ["cache", "v2", "v3", "socket"]
    if login == "session":
        read = 'async (url) => (await fetch(url, { credentials: "include" })).text()'
        assert "private" in page.evaluate(read, f"{url}/v2/keys/a")


@pytest.mark.parametrize(
    "login", ["certificate", "avatar", "session", "basic", "remote"]
)
def test_user_follows_a_link_to_the_ui_and_edits_a_v3_key(logged_in, login, foreign):
    page, url, _ = logged_in
    page.goto(foreign)
    page.evaluate("(url) => { location = url }", f"{url}/ui/#/v3/anna/a")
    if login in {"basic", "remote"}:
        page.get_by_label("User name").fill("anna")
        page.get_by_label("Password").fill("secret")
        page.get_by_label("Password").press("Enter")
    expect(page.locator("header.bar")).to_contain_text("anna")
    page.get_by_role("button", name="Read-only").click()
    page.get_by_role("button", name="Enable editing").click()
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill(login)
    page.get_by_role("button", name="Review").click()
    page.evaluate(EXPIRE_TOKEN)
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#keys .lines")).to_have_text(login)
    assert page.wait_for_event("response", lambda it: "api/status" in it.url).ok


def test_foreign_page_cannot_use_the_login_of_a_site_with_a_remote_member(
    browser, tmp_path, foreign
):
    with (
        guarded_site(tmp_path, cors="*") as site,  # Only the guard protects the data.
        browser.new_context() as context,
        Client([site.url]) as client,
    ):
        put(site, "/a", "private")
        put_v3(site, {"anna/a": "private"})
        page, url = context.new_page(), site.mount("remote")
        page.set_default_timeout(WAIT_MS)
        page.goto(f"{url}/version".replace("//", "//anna:secret@"))
        page.goto(f"{url}/v2/keys/a")
        assert page.evaluate(ATTACK, [url, "own"]) == ["cache", "v2", "v3"]
        page.goto(foreign)
        assert page.evaluate(ATTACK, [url, "foreign"]) == []
        assert client.get("own") is not None
        assert client.get("foreign") is None


@pytest.mark.parametrize("login", ["certificate"])
def test_user_name_fits_on_one_line(logged_in):
    page, url, _ = logged_in
    page.goto(f"{url}/ui/")
    expect(page.locator(".health")).to_be_visible()
    user = page.get_by_text("anna (client certificate)")
    for width in (1280, 800, 390):
        page.set_viewport_size({"width": width, "height": 740})
        expect(user).to_be_in_viewport(ratio=0.99)
        assert user.bounding_box()["height"] < 25
        assert user.evaluate("(it) => it.scrollWidth <= it.clientWidth")


def test_phone_can_enable_editing_and_sign_out(visit, site):
    page = visit(site.url, "#/v3/anna/a", viewport={"width": 360, "height": 740}).page
    page.get_by_label("User name").fill("anna")
    page.get_by_label("Password").fill("secret")
    page.get_by_label("Password").press("Enter")
    page.get_by_role("button", name="Read-only").click()
    page.get_by_role("button", name="Enable editing").click()
    page.get_by_role("button", name="Edit").click()
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.get_by_role("banner").get_by_role("button", name="anna").click()
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("User name")).to_be_visible()
