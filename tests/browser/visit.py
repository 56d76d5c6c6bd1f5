"""A browser page that records the requests and errors that every test must check."""

import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import (
    BrowserContext,
    ConsoleMessage,
    Locator,
    Page,
    Request,
    expect,
)

from tests.support.polling import WAIT_TIMEOUT_SECONDS

WAIT_MS = round(WAIT_TIMEOUT_SECONDS * 1000)
V3_READS = re.compile(
    r"/v3/(kv/range|kvd/changes|watch|lease/(leases|timetolive)|auth/authenticate)$"
)

# The UI looks for v2 paths that need not exist, such as the parents of a new key.
MISSING_V2_PATH = r"status of 404 .*/v2/keys/.*\?quorum=false\)$"

SET_TAB_HIDDEN = """(hidden) => {
    Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""

expect.set_options(timeout=WAIT_MS)


def _is_v3_read(request: Request) -> bool:
    if request.url.endswith("/v3/kv/txn"):
        return not re.search("request_(put|delete_range)", request.post_data or "")
    return bool(V3_READS.search(request.url))


class Visit:
    """
    A browser page with a record of its requests and console errors.

    :ivar page: the Playwright page.
    :ivar may_write: whether the test allows requests other than GET.
    :ivar expected: patterns of console errors that the test expects, such as ``404``,
        which the browser logs for every response with that status.
    """

    def __init__(self, context: BrowserContext, url: str) -> None:
        self.url = url
        self.may_write = False
        self.expected = [MISSING_V2_PATH]
        self.requests: list[Request] = []
        self.console_errors: list[str] = []
        context.on("request", self.requests.append)
        context.on("console", self._on_console_message)
        context.on(
            "weberror", lambda error: self.console_errors.append(f"{error.error}")
        )
        self._context = context
        self.page: Page = context.new_page()
        self.page.set_default_timeout(WAIT_MS)

    def _on_console_message(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            at = message.location.get("url", "")
            self.console_errors.append(f"{message.text} ({at})")

    def go(self, hash: str = "") -> Page:
        """Load the web UI afresh at a URL fragment, as if from a bookmark."""
        self.page.goto("about:blank")
        self.page.goto(f"{self.url}/ui/{hash}")
        return self.page

    def external_requests(self) -> list[str]:
        """Return the URLs of requests to other hosts."""
        own = urlsplit(self.url).netloc
        return [
            request.url
            for request in self.requests
            if urlsplit(request.url).scheme in {"http", "https", "ws", "wss"}
            and urlsplit(request.url).netloc != own
        ]

    def writes(self) -> list[str]:
        """Return the requests that may change something."""
        return [
            f"{request.method} {request.url}"
            for request in self.requests
            if request.method != "GET" and not _is_v3_read(request)
        ]

    def count_requests(self, part: str) -> int:
        """Count the requests whose URL contains a text."""
        return sum(part in request.url for request in self.requests)

    def unexpected(self) -> list[str]:
        """Return the console errors that the test did not declare as expected."""
        return [
            console_error
            for console_error in self.console_errors
            if not any(re.search(pattern, console_error) for pattern in self.expected)
        ]

    def problem(self) -> str:
        """Describe any external requests, unexpected writes and console errors."""
        found = {
            "asked elsewhere": self.external_requests(),
            "changes without leave": [] if self.may_write else self.writes(),
            "complaints of the browser": self.unexpected(),
        }
        return "\n".join(
            f"{what}: {item}" for what, those in found.items() for item in those
        )

    def accessibility(self) -> str:
        """Return axe's accessibility report, or an empty string without violations."""
        found = Axe().run(self.page)
        return found.generate_report() if found.violations_count else ""

    def close(self, picture: Path | None) -> None:
        """Close the page, first saving a screenshot if a path is given."""
        if picture is not None:
            self.page.screenshot(path=picture)
            print(f"picture of the page: {picture}")
        self._context.close()


def keys_link(api: str, path: str) -> str:
    """Return the URL fragment that opens a path of the API ``v2`` or ``v3``."""
    return f"#/keys{path}" if api == "v2" else f"#/v3/{path}"


def sign_in(page: Page, user: str, password: str = "secret") -> None:
    """Submit the sign-in form."""
    page.get_by_label("User name").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_label("Password").press("Enter")


def shown_command(page: Page, part: str) -> str:
    """Return the text that the Copy button of a visible command copies."""
    shown = page.locator("code:visible", has_text=part).text_content()
    return shown.removesuffix("Copy")


def run_command(command: str, directory: Path) -> str:
    """Run a command as if it had been pasted into a shell, and return its output."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return subprocess.run(
        ["bash", "-c", command],
        cwd=directory,
        env={**os.environ, "PATH": path},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout


def allow_changes(page: Page) -> None:
    """Enable editing in the top bar."""
    page.get_by_role("button", name="Read-only").click()
    page.get_by_role("button", name="Enable editing").click()


def click(area: Locator, *names: str) -> None:
    """Click the first button with each of these names, in turn."""
    for name in names:
        area.get_by_role("button", name=name, exact=True).first.click()


def wait_until_watching(page: Page) -> None:
    """Wait until the Events screen is live, and has no events yet."""
    expect(page.locator("#events")).to_contain_text("Waiting for changes")


def wait_for_status_polls(page: Page, count: int = 4) -> None:
    """Wait until the page has had the time to send a request that it should not."""
    for _ in range(count):
        page.wait_for_event("response", lambda response: "api/status" in response.url)
