"""One interface to a tab of Chromium or Firefox, for the tests that run in both."""

from abc import ABC, abstractmethod

from tests.browser.firefox import Marionette, WebDriverError
from tests.browser.visit import Visit
from tests.support.polling import until

_NOT_READY = {
    "element click intercepted",
    "element not interactable",
    "no such element",
    "stale element reference",
}


class Tab(ABC):
    """A browser tab. An action on an element waits until that element is there."""

    @abstractmethod
    def open(self, url: str) -> None:
        """Go to a URL, as if it had been typed."""

    @abstractmethod
    def reload(self) -> None:
        """Press the Reload button."""

    @abstractmethod
    def go_back(self) -> None:
        """Press the Back button."""

    @abstractmethod
    def evaluate(self, expression: str) -> object:
        """Return the value of a JavaScript expression."""

    @abstractmethod
    def _click(self, xpath: str) -> None: ...

    @abstractmethod
    def _type(self, xpath: str, text: str) -> None: ...

    def click(self, text: str) -> None:
        """Click the button or link with this text."""
        self._click(f"(//button | //a)[normalize-space() = '{text}']")

    def sign_in(self, user: str, password: str = "secret") -> None:
        """Submit the sign-in form."""
        self._type("//input[@name = 'user']", user)
        self._type("//input[@name = 'password']", password)
        self._click("//form/button[normalize-space() = 'Sign in']")

    def text_of(self, selector: str) -> str:
        """Return the text of the first match of a CSS selector, or an empty string."""
        return self.evaluate(f"document.querySelector({selector!r})?.textContent ?? ''")

    def expect_text(self, selector: str, text: str) -> None:
        """Wait until the first match of a CSS selector contains a text."""
        until(lambda: text in self.text_of(selector), lambda: self.text_of("body"))


class ChromiumTab(Tab):
    """A page of Playwright, whose console errors are checked after the test."""

    def __init__(self, visit: Visit) -> None:
        self._page = visit.page

    def open(self, url: str) -> None:
        self._page.goto(url)

    def reload(self) -> None:
        self._page.reload()

    def go_back(self) -> None:
        self._page.go_back()

    def evaluate(self, expression: str) -> object:
        return self._page.evaluate(expression)

    def _click(self, xpath: str) -> None:
        self._page.click(f"xpath={xpath}")

    def _type(self, xpath: str, text: str) -> None:
        self._page.fill(f"xpath={xpath}", text)


class FirefoxTab(Tab):
    """A new tab of Firefox, which has its own history and session storage."""

    def __init__(self, firefox: Marionette) -> None:
        self._call = firefox.call
        self._opener = self._call("GetWindowHandle")
        self._call(
            "SwitchToWindow", handle=self._call("NewWindow", type="tab")["handle"]
        )

    def close(self) -> None:
        """Close the tab."""
        self._call("CloseWindow")
        self._call("SwitchToWindow", handle=self._opener)

    def open(self, url: str) -> None:
        self._call("Navigate", url=url)

    def reload(self) -> None:
        self._call("Refresh")

    def go_back(self) -> None:
        self._call("Back")

    def evaluate(self, expression: str) -> object:
        return self._call("ExecuteScript", script=f"return {expression};", args=[])

    def _click(self, xpath: str) -> None:
        until(lambda: self._try_on(xpath, "ElementClick"), xpath)

    def _type(self, xpath: str, text: str) -> None:
        until(lambda: self._try_on(xpath, "ElementSendKeys", text=text), xpath)

    def _try_on(self, xpath: str, command: str, **parameters: object) -> bool:
        try:
            (element,) = self._call("FindElement", using="xpath", value=xpath).values()
            self._call(command, id=element, **parameters)
        except WebDriverError as error:
            if error.code not in _NOT_READY:
                raise
            return False
        return True
