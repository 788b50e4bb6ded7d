"""Uses the applications in Chromium."""

import shutil

from playwright.sync_api import Page, sync_playwright

from .clients import APP, DAV, GIT, WIKI, Client
from .servers import EMAIL, PASSWORD, USER

FIRST_EVENT = """() => new Promise((resolve, reject) => {
    const source = new EventSource("/events");
    source.onmessage = event => { source.close(); resolve(event.data); };
    setTimeout(() => reject(new Error("no event within 15 s")), 15000);
})"""


def log_in(page: Page, url: str, user_field: str, password_field: str) -> None:
    page.goto(url)
    page.fill(user_field, USER)
    page.fill(password_field, PASSWORD)
    page.press(password_field, "Enter")


def chromium(client: Client) -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(ignore_https_errors=True)

        log_in(page, f"{APP}/admin/", "#id_username", "#id_password")
        page.wait_for_url(f"{APP}/admin/")
        client.record["admin's style"] = page.evaluate("getComputedStyle(header).backgroundColor")
        client.record["admin's script"] = page.evaluate("document.documentElement.dataset.theme")
        client.record["event"] = page.evaluate(FIRST_EVENT)
        page.goto(f"{APP}/policies")
        page.wait_for_function("violated.includes('img-src') && violated.includes('style-src-elem')")

        log_in(page, f"{GIT}/user/settings", "#user_name", "#password")
        page.wait_for_url(f"{GIT}/user/settings")
        client.record["Gitea's title"] = page.title()

        log_in(page, f"{DAV}/radicale/", "#loginscene [data-name=user]", "#loginscene [data-name=password]")
        page.wait_for_selector("#logoutview")
        client.record["Radicale's URL"] = page.url

        page.goto(f"{WIKI}/echo?page=2")
        page.fill("input[name=sub]", EMAIL)
        page.press("input[name=sub]", "Enter")
        page.wait_for_url(f"{WIKI}/echo?page=2")
        client.record["page after the login"] = page.inner_text("pre")
