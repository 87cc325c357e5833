"""Headless Chromium, driven by the WebDriver protocol (https://www.w3.org/TR/webdriver2/)."""

import json
import shutil
import socket
import subprocess
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import Request, urlopen

import pytest

from tests.toolkit.lab import Machine, running, wait_until

_ARGUMENTS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars"),
    *("--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"),
)


def require_chromium() -> None:
    """Skip the test if Chromium is missing."""
    if shutil.which("chromedriver") is None:
        pytest.skip("needs Chromium: apt-get install chromium chromium-driver")


class Browser:
    """A browser with one page."""

    def __init__(self, machine: Machine | None, port: int) -> None:
        self._machine, self._port = machine, port
        self._session = ""

    def open(self, address: str) -> None:
        """Open a page, and return when it is loaded."""
        self._ask("POST", "url", {"url": address})

    def script(self, text: str, *arguments: object) -> Any:
        """The result of a function body in JavaScript."""
        return self._ask("POST", "execute/sync", {"script": text, "args": arguments})

    def wait_for(self, selector: str) -> None:
        """Wait until there is an element with text."""
        wait_until(lambda: self.text(selector), what=f"{selector} in the page")

    def text(self, selector: str) -> str:
        """The visible text of the first element, or an empty one if there is none."""
        return str(self.script("return document.querySelector(arguments[0])?.innerText ?? ''", selector))

    def texts(self, selector: str) -> list[str]:
        """The visible text of each element, in one line."""
        texts = self.script("return [...document.querySelectorAll(arguments[0])].map((at) => at.innerText)", selector)
        return [" ".join(text.split()) for text in texts]

    def press(self, keys: str) -> None:
        """Press and release each of these keys (https://www.w3.org/TR/webdriver2/#keyboard-actions)."""
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self._ask("POST", "actions", {"actions": [{"type": "key", "id": "keyboard", "actions": actions}]})

    def click(self, selector: str) -> None:
        """Wait for an element, and click it with the mouse."""
        self.wait_for(selector)
        (element,) = self._ask("POST", "element", {"using": "css selector", "value": selector}).values()
        self._ask("POST", f"element/{element}/click", {})

    def set_window(self, *, width: int, height: int, dark: bool = False) -> None:
        """Give the page exactly this size, and the colours of a light or dark system."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        colours = {"features": [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]}
        for command, values in (("setDeviceMetricsOverride", size), ("setEmulatedMedia", colours)):
            self._ask("POST", "goog/cdp/execute", {"cmd": f"Emulation.{command}", "params": values})

    @contextmanager
    def in_background(self) -> Iterator[None]:
        """Show another tab, so that the page is hidden."""
        own = self._ask("GET", "window")
        self._ask("POST", "window", {"handle": self._ask("POST", "window/new", {"type": "tab"})["handle"]})
        try:
            yield
        finally:
            self._ask("DELETE", "window")
            self._ask("POST", "window", {"handle": own})

    def screenshot(self, path: Path) -> None:
        """Write the visible part of the page as PNG."""
        path.write_bytes(b64decode(self._ask("GET", "screenshot")))

    def start(self) -> None:
        """Start Chromium."""
        wanted = {"goog:chromeOptions": {"args": _ARGUMENTS}, "goog:loggingPrefs": {"browser": "ALL"}}
        # By default, a script has 30 s. On a busy machine, some need more than half of that.
        timeouts = {"script": 170_000}
        answer = self._ask("POST", "", {"capabilities": {"alwaysMatch": {**wanted, "timeouts": timeouts}}})
        self._session = f"/{answer['sessionId']}"
        self.set_window(width=1400, height=900)

    def errors(self) -> list[str]:
        """What the browser has complained about since the last call: scripts, and what the page may not load."""
        entries = self._ask("POST", "se/log", {"type": "browser"})
        return [entry["message"] for entry in entries if entry["level"] == "SEVERE"]

    def end(self) -> None:
        """End Chromium."""
        self._ask("DELETE", "")

    def _ask(self, method: str, command: str, body: object = None) -> Any:
        target = f"http://127.0.0.1:{self._port}/session{self._session}{'/' if command else ''}{command}"
        content = None if body is None else json.dumps(body).encode()

        def ask() -> Any:
            request = Request(target, content, {"Content-Type": "application/json"}, method=method)
            with urlopen(request, timeout=180) as response:
                return json.loads(response.read())["value"]

        return ask() if self._machine is None else self._machine.call(ask)


@contextmanager
def browser(machine: Machine | None = None) -> Iterator[Browser]:
    """A browser on a machine of the lab, or on this one."""
    # Several tests can have a browser at the same time.
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    command = ("chromedriver", f"--port={port}", "--silent")
    if machine is not None:
        process = machine.start(*command)
    else:
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, text=True)
    with running(process):
        opened = Browser(machine, port)

        def start() -> bool:
            with suppress(URLError):
                opened.start()
                return True
            return False

        wait_until(start, what="chromedriver")
        try:
            yield opened
        finally:
            opened.end()
