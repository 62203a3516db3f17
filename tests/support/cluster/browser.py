"""Helpers for browser tests; the fixtures `browser` and `page` are in conftest.py."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.programs import report_absence
from tests.support.repo import PACKAGE

if TYPE_CHECKING:
    from playwright.sync_api import Page

# Without these flags, the browser contacts its vendor's servers at every start.
QUIET = (
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
)
WAIT_MS = 60_000
PHONE = {"width": 390, "height": 800}
DESK = {"width": 1280, "height": 800}


def modules_of_page() -> Path:
    """Return the directory of the packages that build and test the live page."""
    given = os.environ.get("NODE_MODULES_OF_PAGE")
    return Path(given or PACKAGE / "admin" / "dashboard" / "node_modules")


def check_is_local(url: str, errors: list[str]) -> None:
    if not re.match(r"(http://127\.0\.0\.1:\d+/|data:|file:|blob:)", url):
        errors.append(f"asked for {url}")


def headline(page: Page, text: str) -> None:
    page.get_by_role("heading", level=1, name=text).wait_for()


def log_in(page: Page, user: str, password: str) -> None:
    page.get_by_label("Username").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_role("main").get_by_role("button", name="Log in").click()


def go_to(page: Page, view: str, *, by_keyboard: bool = False) -> None:
    """Follow the link to a view, and wait until that view has replaced the previous one."""
    link = page.get_by_role("navigation").get_by_role("link", name=view, exact=True)
    if by_keyboard:
        link.press("Enter")
    else:
        link.click()
    link.and_(page.locator("[aria-current=page]")).wait_for()


def check_every_view(page: Page, views: list[str]) -> None:
    """Check that each view passes axe in light and dark mode, and fits a phone screen."""
    script = modules_of_page() / "axe-core" / "axe.min.js"
    if not script.is_file():
        report_absence("axe-core, for the live page,")
    page.evaluate(script.read_text(encoding="utf-8"))
    found = []
    for view in views:
        go_to(page, view)
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
            for problem in page.evaluate("axe.run().then(result => result.violations)"):
                places = [node["html"][:200] for node in problem["nodes"]]
                found.append(f"{view}, {scheme}: {problem['help']}: {places}")
        page.set_viewport_size(PHONE)
        width = page.evaluate("document.documentElement.scrollWidth")
        if width > PHONE["width"]:
            found.append(f"{view} is {width} pixels wide on a phone")
        page.set_viewport_size(DESK)
    assert not found, "\n".join(found)
