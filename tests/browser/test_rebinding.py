"""Under a name that a stranger could own, a member serves Node.js, but no page."""

import json
import shutil
from contextlib import closing

import pytest

from tests.browser.prefix import PrefixProxy
from tests.integration.conftest import require, run
from tests.support.servers import HOST

PUBLIC_NAME = "kvd.default"
PRIVATE_NAMES = ("nas.lan", "kvd.test")
# The browser and Node.js run the same function.
REQUESTS = """
async ([base, headers]) => {
  const status = async (path, options) => {
    const settings = { headers, cache: "no-store", ...options };
    const response = await fetch(base + path, settings);
    await response.text();
    return response.status;
  };
  const form = new URLSearchParams({ value: "new" });
  return [
    await status("/v2/keys/a"),
    await status("/v2/keys/a", { method: "HEAD" }),
    await status("/v2/keys/a", { method: "PUT", body: form }),
    await status("/v3/kv/range", { method: "POST", body: '{"key":"YQ=="}' }),
    await status("/new"),
  ];
}
"""
NODE_PROGRAM = f"""
import dns from "node:dns";
const lookup = dns.lookup;
dns.lookup = (name, ...rest) => lookup("{HOST}", ...rest);
console.log(JSON.stringify(await ({REQUESTS})([process.argv[1], {{}}])));
"""
LIKE_NODE = {"Accept-Language": "*", "User-Agent": "node", "Accept": "*/*"}


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1)
    member.fetch("/v2/keys/a", "PUT", "value=old")
    return member


@pytest.fixture(scope="module")
def misled_browser(browser):
    """A browser that resolves every name to the member's address."""
    misled = browser.browser_type.launch(
        executable_path=shutil.which("chromium"),
        args=[f"--host-resolver-rules=MAP * {HOST}", "--no-proxy-server"],
    )
    yield misled
    misled.close()


def statuses_of_page(browser, base, headers, **options):
    with browser.new_context(**options) as context:
        page = context.new_page()
        page.goto(f"{base}/version")  # Even an error page has this origin.
        return page.evaluate(REQUESTS, [base, headers])


def statuses_of_node(base):
    require(shutil.which("node") is not None, "Node.js")
    done = run("node", "--input-type=module", "--eval", NODE_PROGRAM, base)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_node_is_served_under_a_public_name(member):
    assert statuses_of_node(f"http://{PUBLIC_NAME}:{member.port}") == [200] * 5


def test_node_is_served_through_a_proxy_that_capitalizes_connection(member):
    with closing(PrefixProxy(member.port, "/kvd")) as proxy:
        assert statuses_of_node(proxy.url.replace(HOST, PUBLIC_NAME)) == [200] * 5


@pytest.mark.parametrize(
    ("headers", "options"),
    [
        pytest.param({}, {}, id="as it is"),
        pytest.param(LIKE_NODE, {}, id="with the language of Node"),
        # Only Firefox lets the page itself replace the agent.
        pytest.param(LIKE_NODE, {"user_agent": "node"}, id="with its agent too"),
        pytest.param(
            LIKE_NODE | {"accept-encoding": "gzip", "connection": "keep-alive"},
            {"user_agent": "node"},
            id="with an attempt at its spelling",
        ),
    ],
)
def test_page_is_rejected_under_a_public_name(member, misled_browser, headers, options):
    base = f"http://{PUBLIC_NAME}:{member.port}"
    assert statuses_of_page(misled_browser, base, headers, **options) == [421] * 5


@pytest.mark.parametrize("name", PRIVATE_NAMES)
def test_page_is_served_under_a_private_name(member, misled_browser, name):
    statuses = statuses_of_page(misled_browser, f"http://{name}:{member.port}", {})
    assert statuses == [200, 200, 200, 200, 403]  # A link could have requested /new.
