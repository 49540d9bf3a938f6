"""Tests the image of packaging/desktop with E2B's desktop SDK and with Playwright."""

import io
import os
import subprocess
import unittest
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from e2b_desktop.main import Sandbox
from PIL import Image
from playwright.sync_api import Error, Page, Playwright, sync_playwright

TIMEOUT_SECONDS = 120

# The cookie has no expiry time, so it ends with the browser's process.
SITE = """
import secrets
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

sessions = {}

class Site(BaseHTTPRequestHandler):
    def do_POST(self):
        cookie = "session=" + secrets.token_hex()
        sessions[cookie] = self.rfile.read(int(self.headers["Content-Length"])).decode().removeprefix("user=")
        self.wfile.write(f"HTTP/1.0 303 See Other\\r\\nLocation: /home\\r\\nSet-Cookie: {cookie}; HttpOnly\\r\\n\\r\\n".encode())

    def do_GET(self):
        user = sessions.get(self.headers["Cookie"])
        body = f"<h1>{user}</h1><textarea></textarea>" if user else "<h1>Log in</h1><form method=post><input name=user></form>"
        self.wfile.write(f"HTTP/1.0 200 OK\\r\\nContent-Type: text/html\\r\\nCache-Control: no-store\\r\\n\\r\\n{body}".encode())

ThreadingHTTPServer(("127.0.0.1", 8000), Site).serve_forever()
"""


def bossctl(*args: str) -> str:
    return subprocess.check_output([os.environ["BOSSCTL"], *args], text=True).strip()


def wait_until(desktop: Sandbox, condition: str) -> None:
    desktop.commands.run(f"until {condition}; do sleep 0.5; done", timeout=TIMEOUT_SECONDS)


class DesktopSdk(unittest.TestCase):
    def test_a_desktop_takes_input_opens_programs_streams_and_pauses(self) -> None:
        desktop = Sandbox.create(resolution=(800, 600))
        self.addCleanup(desktop.kill)
        self.assertEqual(desktop.get_info().memory_mb, 2048)
        self.assertEqual(desktop.get_screen_size(), (800, 600))
        desktop.move_mouse(30, 400)
        self.assertEqual(desktop.get_cursor_position(), (30, 400))

        desktop.files.write("note.txt", "world\n")
        desktop.open("note.txt")
        wait_until(desktop, "xdotool getwindowfocus getwindowname | grep note.txt")
        desktop.write("hello ")
        desktop.press(["ctrl", "s"])
        wait_until(desktop, "grep hello note.txt")

        desktop.files.write("page.html", "<title>A red page</title><body bgcolor=red>")
        desktop.launch("google-chrome", "file:///home/user/page.html")
        wait_until(desktop, "xdotool search --name 'A red page'")
        desktop.stream.start(require_auth=True)

        desktop.pause()
        self.assertIn("Hibernated", bossctl("get", "pod", desktop.sandbox_id))
        desktop.connect()
        stream = urlsplit(desktop.stream.get_url())
        with urlopen(Request(os.environ["E2B_SANDBOX_URL"] + stream.path, headers={"Host": stream.netloc})) as viewer:
            self.assertIn(b"noVNC", viewer.read())
        desktop.stream.stop()
        self.assertEqual(Image.open(io.BytesIO(desktop.screenshot())).convert("RGB").getpixel((300, 300)), (255, 0, 0))


def connect(playwright: Playwright, pod: str, *, signed: bool = True) -> Page:
    """Returns the browser's first tab. The host is not below localhost, which Chromium treats specially."""
    query = urlsplit(bossctl("url", pod, "9222")).query if signed else ""
    url = f"ws://{os.environ['PROXY_ADDRESS']}{bossctl('exec', pod, '--', 'cdp-path')}?{query}"
    headers = {"Host": "sandboxes.test", "Boss-Target": f"9222-{pod}.default"}
    context = playwright.chromium.connect_over_cdp(url, headers=headers, timeout=TIMEOUT_SECONDS * 1000).contexts[0]
    context.set_default_timeout(TIMEOUT_SECONDS * 1000)
    return context.pages[0] if context.pages else context.wait_for_event("page")


class Browser(unittest.TestCase):
    def test_a_login_survives_a_hibernation_and_a_fork(self) -> None:
        playwright = self.enterContext(sync_playwright())
        bossctl("run", "-d", "--name", "browser", "--isolate-user", "-m", "2g", "desktop")
        bossctl("annotate", "pod", "browser", "boss.dev/proxy-host=localhost")
        serve = 'setsid python3 -c "$0" >/dev/null 2>&1 & curl -s --retry 60 --retry-delay 1 --retry-connrefused 127.0.0.1:8000'
        bossctl("exec", "browser", "--", "sh", "-c", serve, SITE)
        with self.assertRaisesRegex(Error, "401"):
            connect(playwright, "browser", signed=False)
        page = connect(playwright, "browser")
        page.goto("http://127.0.0.1:8000/")
        page.fill("input", "ann")
        page.press("input", "Enter")
        page.fill("textarea", "an unsent draft")

        bossctl("suspend", "--hibernate", "browser")
        self.assertIn("Hibernated", bossctl("get", "pod", "browser"))
        bossctl("resume", "browser")
        fork = bossctl("fork", "--memory", "browser")

        # The logout in the fork must not affect its source.
        for pod in [fork, "browser"]:
            page = connect(playwright, pod)
            self.assertEqual(page.input_value("textarea"), "an unsent draft")
            tab = page.context.new_page()
            tab.goto(page.url)
            self.assertEqual(tab.inner_text("h1"), "ann")
            page.context.clear_cookies()
            tab.reload()
            self.assertEqual(tab.inner_text("h1"), "Log in")


if __name__ == "__main__":
    unittest.main()
