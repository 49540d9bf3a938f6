"""The console's HTTP API, used as a browser uses it. The argument is a JSON file with addresses and tokens."""

import base64
import gzip
import http.client
import json
import socket
import ssl
import sys
import time
import unittest
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import websocket

SETTINGS = json.loads(Path(sys.argv.pop(1)).read_text())
TLS = ssl.create_default_context(cadata=SETTINGS["ca"])
TIMEOUT_SECONDS = 120
REST = "/ui/api/rest/apis/boss.dev/v1"
CONTAINER = "{name: main, image: localhost/shell, imagePullPolicy: Never, command: [sleep, '%d']}"
DEPLOYMENT = """
apiVersion: boss.dev/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [%s]}}
"""
BINDING = """
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: %s, namespace: %s}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: %s}
subjects: [{kind: User, name: %s}]
"""


def wait_until(description, probe):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (found := probe()):
        assert time.monotonic() < deadline, f"timed out: {description}"
        time.sleep(0.05)
    return found


def request(origin, method, path, body=None, headers=None):
    url = urlsplit(origin)
    secure = url.scheme == "https"
    connect: Any = http.client.HTTPSConnection if secure else http.client.HTTPConnection
    connection = connect(url.netloc, timeout=TIMEOUT_SECONDS, **({"context": TLS} if secure else {}))
    connection.request(method, path, body, headers or {})
    response = connection.getresponse()
    response.body = response.read()
    connection.close()
    return response


class Browser:
    """Keeps the cookie and the session of one origin."""

    def __init__(self, origin=SETTINGS["server"], token=None):
        self.origin = origin
        self.cookie = ""
        self.session = "-"
        if token:
            self.call("login", token=token)

    def send(self, method, path, body=None, headers=None):
        defaults = {"Origin": self.origin, "Sec-Fetch-Site": "same-origin", "Cookie": self.cookie, "X-Boss-Session": self.session}
        headers = {name: value for name, value in (defaults | (headers or {})).items() if value is not None}
        return request(self.origin, method, path, body, headers)

    def attempt(self, method, **params):
        response = self.send("POST", f"/ui/api/{method}", json.dumps(params))
        reply = json.loads(response.body)
        if cookie := response.headers["Set-Cookie"]:
            self.set_cookie, self.cookie, self.session = cookie, cookie.split(";")[0], reply.get("session", "-")
        return response.status, reply

    def call(self, method, **params):
        status, reply = self.attempt(method, **params)
        assert status == 200, (method, reply)
        return reply

    def apply(self, text, **params):
        results = self.call("apply", namespace="default", text=text, **params)["results"]
        return [result.get("effect") or result["error"]["code"] for result in results]

    def socket(self, origin=None):
        url = urlsplit(self.origin)
        stream = socket.create_connection((url.hostname, url.port), TIMEOUT_SECONDS)
        if url.scheme == "https":
            stream = TLS.wrap_socket(stream, server_hostname=url.hostname)
        address = f"{self.origin.replace('http', 'ws', 1)}/ui/api/socket?session={self.session}"
        options = {"origin": origin or self.origin, "cookie": self.cookie, "subprotocols": ["boss.console.v1"]}
        return Socket(websocket.create_connection(address, TIMEOUT_SECONDS, socket=stream, **options))

    def run_container(self, name, script):
        """Runs a container, and returns the parameters that identify it."""
        form = {"image": "localhost/shell", "network": "none", "command": ["sh", "-c", f"trap exit TERM; {script}; sleep 600 & wait"]}
        pod = self.call("run", namespace="default", name=name, **form)
        self.socket().open("watch", kind="pods", namespace="default", name=name).row(lambda row: row["cells"][1] == "Running")
        return pod


class Socket:
    def __init__(self, connection):
        self.connection = connection
        self.unread = {}

    def open(self, method, **params):
        number = len(self.unread)
        self.unread[number] = []
        self.connection.send_binary(json.dumps({"id": number, "method": method, "params": params}).encode())
        return Stream(self, number)


class Stream:
    def __init__(self, socket, number):
        self.socket = socket
        self.number = number

    def next(self):
        while not self.socket.unread[self.number]:
            message = json.loads(self.socket.connection.recv())
            self.socket.unread[message["id"]].append(message)
        return self.socket.unread[self.number].pop(0)

    def data(self):
        while "data" in (message := self.next()):
            yield message["data"]
        raise AssertionError(f"the stream has ended: {message}")

    def row(self, predicate):
        return next(row for data in self.data() for row in data.get("rows", []) if predicate(row))

    def listed(self):
        names = []
        for data in self.data():
            names += [row["name"] for row in data.get("rows", [])]
            if data.get("synced"):
                return names

    def output(self, expected):
        text = b""
        for data in self.data():
            text += base64.b64decode(data.get("data", ""))
            if expected in text:
                return text, data["offset"]

    def error(self):
        while "data" in (message := self.next()):
            pass
        return message["error"]["code"]


class Access(unittest.TestCase):
    def test_a_session_ends_with_its_token(self):
        browser = Browser()
        self.assertTrue(any(browser.attempt("login", token=token)[0] == 200 for token in SETTINGS["expiring"]))
        watch = browser.socket().open("watch", kind="nodes")
        wait_until("the session has expired", lambda: browser.attempt("classes")[0] == 401)
        self.assertEqual(watch.error(), 401)
        self.assertIsNone(browser.call("session")["user"])
        self.assertEqual(browser.attempt("login", token=SETTINGS["expiring"][0])[0], 401)

    def test_pages_are_compressed_validated_and_have_a_strict_policy(self):
        for origin in [SETTINGS["server"], SETTINGS["ui"], SETTINGS["serve"]]:
            page = request(origin, "GET", "/ui/")
            self.assertIn(b"<html", page.body)
            policy = page.headers["Content-Security-Policy"]
            self.assertTrue("default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy)
            view = request(origin, "GET", "/ui/sandboxes/default/app.js", headers={"Accept-Encoding": "br, gzip"})
            self.assertEqual(gzip.decompress(view.body), page.body)
            self.assertEqual(request(origin, "GET", "/ui/", headers={"If-None-Match": page.headers["ETag"]}).status, 304)
            self.assertEqual(request(origin, "GET", "/ui").headers["Location"], "/ui/")
            self.assertEqual(request(origin, "GET", "/ui/missing.js").status, 404)

    def test_neither_the_cookie_nor_the_session_is_a_credential_alone(self):
        token, browser = SETTINGS["admin"], Browser()
        self.assertEqual([browser.attempt("login", token=bad)[0] for bad in ["", "a\nb", token[:-4]]], [401] * 3)
        browser.call("login", token=f" {token}\n")
        self.assertEqual(browser.call("session")["user"]["username"], "admin")
        self.assertRegex(browser.set_cookie, r"^__Host-.*; Max-Age=3\d{3}; Path=/; Secure; HttpOnly; SameSite=Strict$")
        self.assertNotIn(token.encode()[:20], base64.urlsafe_b64decode(browser.session + "=="))
        for headers in [{"Cookie": None}, {"X-Boss-Session": None}, {"Cookie": None, "Authorization": f"Bearer {token}"}]:
            self.assertEqual(browser.send("POST", "/ui/api/classes", headers=headers).status, 401)
            self.assertEqual(browser.send("GET", f"{REST}/nodes", headers=headers).status, 401)
        self.assertEqual(browser.send("GET", "/api/v1/nodes").status, 401)
        browser.call("logout")
        self.assertIn("Max-Age=0", browser.set_cookie)
        self.assertEqual(browser.socket().open("watch", kind="nodes").error(), 401)
        # A pasted token may be in use elsewhere, so it is not revoked.
        Browser(token=token)

    def test_other_origins_cannot_act(self):
        for browser in [Browser(token=SETTINGS["admin"]), Browser(SETTINGS["ui"]), Browser(SETTINGS["serve"])]:
            self.assertEqual(browser.send("GET", f"{REST}/nodes").status, 200)
            url = urlsplit(browser.origin)
            next_port = f"{url.scheme}://{url.hostname}:{url.port + 1}"
            foreign = [{"Origin": next_port}, {"Origin": "null"}, {"Origin": None, "Sec-Fetch-Site": "same-site"}]
            for headers in foreign:
                for method, path in [("POST", "/ui/api/classes"), ("POST", "/ui/api/logout"), ("GET", f"{REST}/nodes")]:
                    self.assertEqual(browser.send(method, path, headers=headers).status, 403, (headers, path))
            with self.assertRaisesRegex(websocket.WebSocketBadStatusException, "403"):
                browser.socket(origin=next_port)
            self.assertEqual(browser.send("GET", "/ui/api/stop").status, 405)

    def test_loopback_needs_no_login_and_refuses_other_host_names(self):
        for browser in [Browser(SETTINGS["ui"]), Browser(SETTINGS["serve"])]:
            session = browser.call("session")
            self.assertTrue(session["local"] and "system:admins" in session["user"]["groups"])
            self.assertEqual(browser.socket().open("watch", kind="nodes").listed(), [SETTINGS["node"]])
            rebound = {"Host": "rebound.example", "Origin": "http://rebound.example"}
            self.assertEqual(browser.send("POST", "/ui/api/session", headers=rebound).status, 403)

    def test_login_at_the_provider_needs_the_verifier_and_logout_revokes(self):
        browser = Browser()
        self.assertTrue(browser.call("session")["provider"])

        def callback():
            started = browser.call("login.start")
            url = urlsplit(started["url"])
            back = urlsplit(request(started["url"], "GET", f"{url.path}?{url.query}").headers["Location"])
            self.assertEqual(f"{back.scheme}://{back.netloc}{back.path}", f"{browser.origin}/ui/callback")
            return dict(parse_qsl(back.query), verifier=started["verifier"])

        first, second = callback(), callback()
        self.assertEqual(browser.attempt("login.finish", **first | {"verifier": second["verifier"]})[0], 400)
        status, reply = browser.attempt("login.finish", **first | {"code": second["code"]})
        self.assertTrue(status == 502 and "invalid_grant" in reply["message"], reply)
        # The first signing key is published some seconds before it signs.
        wait_until("the login succeeds", lambda: browser.attempt("login.finish", **callback())[0] == 200)
        self.assertEqual(browser.call("session")["user"]["username"], "oidc:anna")
        saved = browser.cookie, browser.session
        browser.call("logout")
        browser.cookie, browser.session = saved
        wait_until("the token is revoked", lambda: browser.attempt("classes")[0] == 401)


class Actions(unittest.TestCase):
    admin: Browser
    pod: Any

    @classmethod
    def setUpClass(cls):
        cls.admin = Browser(token=SETTINGS["admin"])
        team = "apiVersion: v1\nkind: Namespace\nmetadata: {name: team}\n"
        text = "---".join([team, BINDING % ("v", "default", "view", "viewer"), BINDING % ("t", "team", "edit", "tenant")])
        assert cls.admin.apply(text, dryRun=True) == cls.admin.apply(text) == ["created"] * 3
        cls.pod = cls.admin.run_container("box", "echo '<b>hello</b>'")

    def test_a_viewer_reads_and_another_tenant_sees_nothing(self):
        viewer, tenant = Browser(token=SETTINGS["viewer"]), Browser(token=SETTINGS["tenant"])
        checks = [{"verb": verb, "resource": "pods", "namespace": "default"} for verb in ["list", "delete"]]
        self.assertEqual([user.call("can", checks=checks)["allowed"] for user in [viewer, tenant]], [[True, False], [False, False]])
        self.assertTrue(any("pods" in rule.get("resources", []) for rule in viewer.call("rights", namespace="default")["rules"]))
        self.assertIn("box", viewer.socket().open("watch", kind="pods", namespace="default").listed())
        self.assertIn("name: box", viewer.call("manifest", kind="Pod", **self.pod)["yaml"])
        file = "/ui/api/file?" + urlencode(self.pod | {"path": "/secret"})
        for user in [viewer, tenant]:
            for method, params in [
                ("stop", {}),
                ("suspend", {}),
                ("fork", {}),
                ("commands", {}),
                ("command.start", {"spec": {"args": ["true"]}}),
                ("files", {"path": "/"}),
                ("link", {"port": 80}),
                ("audit", {"kind": "Pod"}),
                ("secret.reveal", {"key": "a"}),
                ("edit.open", {"kind": "Secret"}),
                ("image.prune", {"name": SETTINGS["node"]}),
                ("tokens", {}),
                ("token.create", {"holder": "user", "lifetime": "1h"}),
                ("token.revoke", {"credential": {"user": "admin"}}),
                ("run", {"name": "other", "image": "localhost/shell"}),
                ("drain", {"name": SETTINGS["node"], "force": True}),
            ]:
                self.assertEqual(user.attempt(method, **self.pod | params)[0], 403, method)
            self.assertEqual([user.send(method, file, b"").status for method in ["GET", "PUT"]], [403, 403])
            self.assertEqual(user.send("DELETE", f"{REST}/namespaces/default/pods/box").status, 403)
            self.assertEqual(user.apply("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: forbidden}"), [403])
        streams = tenant.socket()
        self.assertEqual(streams.open("watch", kind="pods", namespace="team").listed(), [])
        for method, params in [("watch", {"kind": "pods"}), ("logs", self.pod), ("command", self.pod | {"id": "a"})]:
            self.assertEqual(streams.open(method, **params).error(), 403, method)
        node = {"node": SETTINGS["node"]}
        for method, params in [("why", {}), ("queue", {}), ("usage.report", {}), ("usage.disk", {}), ("usage.history", node)]:
            self.assertEqual(tenant.attempt(method, **self.pod | params)[0], 403, method)
        log = "/ui/api/log?" + urlencode(self.pod)
        self.assertEqual([user.send("GET", log).status for user in [viewer, tenant]], [200, 403])

    def test_bad_input_names_the_field_and_writes_nothing(self):
        good = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: good}\n"
        params: Any
        for method, params, expected in [
            ("apply", {"text": f"{good}---\napiVersion: v1\nkind: Pot\n"}, "Pot"),
            ("apply", {"text": f"{good}---\n{good}data: {{a: b}}\n"}, "twice"),
            ("apply", {"text": ""}, "no object"),
            ("run", {"namespace": "default"}, "image"),
            ("run", {"namespace": "default", "image": "a", "memory": "lots"}, "memory"),
            ("run", {"namespace": "default", "image": "a", "cpus": "1"}, "cpus"),
            ("run", {"namespace": "default", "image": "a", "env": "PATH"}, "NAME=VALUE"),
            ("run", {"namespace": "default", "image": "a", "lifetime": "0s"}, "lifetime"),
            ("link", self.pod | {"port": 70000}, "port"),
            ("manifest", {"kind": "Pot"}, "kind"),
            ("drain", {"force": True}, "name"),
        ]:
            status, reply = self.admin.attempt(method, **params)
            self.assertTrue(status == 400 and expected in reply["message"], reply)
        self.assertEqual([self.admin.apply(good) for _ in range(2)], [["created"], ["unchanged"]])

    def test_a_terminal_is_replayed_after_a_reload(self):
        spec = {"args": ["sh"], "terminal": {"rows": 24, "columns": 80}, "labels": {"console": "terminal"}}
        command = self.pod | {"id": "terminal"}
        self.assertEqual(self.admin.call("command.start", spec=spec, **command)["state"], "RUNNING")

        def type_in(text):
            self.admin.call("command.control", input=base64.b64encode(text).decode(), **command)

        type_in(b"kept=$((6 * 7)); echo first$kept\n")
        before = self.admin.socket()
        _, offset = before.open("command", **command).output(b"first42")
        before.connection.close()
        self.assertEqual(self.admin.call("commands", **self.pod)["commands"][0]["spec"]["labels"], spec["labels"])
        type_in(b"echo second$kept; exit 3\n")
        after = self.admin.socket()
        self.assertIn(b"first42", after.open("command", **command).output(b"second42")[0])
        rest = after.open("command", offset=offset, **command)
        self.assertNotIn(b"first42", rest.output(b"second42")[0])
        self.assertEqual(next(data["finished"]["exitCode"] for data in rest.data() if "finished" in data), 3)

        # The audit record of this request follows those of the terminal.
        self.admin.call("files", path="/", **self.pod)

        def audited():
            methods = [record.get("method") for record in self.admin.call("audit", kind="Pod", **self.pod)["records"]]
            return methods if "/boss.v1.Files/Operate" in methods else None

        methods = wait_until("the terminal is audited", audited)
        self.assertTrue("/boss.v1.Commands/Start" in methods and "/boss.v1.Commands/Control" not in methods, methods)

    def test_files_are_uploaded_listed_and_downloaded_as_attachments(self):
        path, page = '/up/<a "é">.html', b"<script>alert(1)</script>" * 50_000
        file = "/ui/api/file?" + urlencode(self.pod | {"path": path})
        self.assertEqual(self.admin.send("PUT", file, page).status, 200)
        self.assertEqual([entry["path"] for entry in self.admin.call("files", path="/up", **self.pod)["files"]], [path])
        got = self.admin.send("GET", f"{file}&session={self.admin.session}", headers={"X-Boss-Session": None})
        self.assertTrue(got.body == page)
        self.assertEqual(got.headers["Content-Type"], "application/octet-stream")
        self.assertEqual(got.headers["Content-Disposition"], "attachment; filename*=UTF-8''%3Ca%20%22%C3%A9%22%3E%2Ehtml")
        self.admin.call("file.remove", path="/up", recursive=True, **self.pod)
        self.assertEqual(self.admin.send("GET", file).status, 404)

    def test_logs_placement_links_and_the_cluster_are_shown(self):
        records = next(self.admin.socket().open("logs", **self.pod).data())["records"]
        self.assertEqual(base64.b64decode(records[0]["content"]), b"<b>hello</b>")
        self.assertIn(SETTINGS["node"], json.dumps(self.admin.call("why", **self.pod)))
        self.assertRegex(self.admin.call("link", port=80, **self.pod)["url"], r"^http://80-box\.default\.boss\.localhost:\d+/\?")
        self.assertIn("container", [item["class"] for item in self.admin.call("classes")["items"]])
        self.assertEqual(self.admin.call("cluster")["leaderId"], "1")

    def test_a_watch_reports_problems_and_deletions(self):
        watch = self.admin.socket().open("watch", kind="Pod", namespace="default", name="box-huge")
        self.assertEqual(watch.listed(), [])
        pod = self.admin.call("run", namespace="default", name="box-huge", image="localhost/shell", cpu="900")
        self.assertIn("cpu", watch.row(lambda row: row["health"]["tone"] == "bad")["health"]["cause"].lower())
        self.assertEqual(self.admin.send("DELETE", f"{REST}/namespaces/default/pods/box-huge").status, 200)
        self.assertEqual(next(data["deleted"] for data in watch.data() if data["deleted"]), [pod["uid"]])

        def verbs(name):
            records = self.admin.call("audit", kind="Pod", namespace="default", name=name)["records"]
            return [record.get("verb") for record in records if record["user"] == "admin"]

        wait_until("the deletion is audited", lambda: verbs("box-huge")[:2] == ["create", "delete"])
        self.assertEqual(verbs("box").count("create"), 1)

    def test_a_sandbox_is_stopped_started_suspended_resumed_and_forked(self):
        pod = self.admin.run_container("cycle", "true")
        watch = self.admin.socket().open("watch", kind="pods", **pod)
        self.assertEqual(self.admin.attempt("stop", **pod | {"uid": "another"})[0], 404)
        for method, status in [("stop", "Stopped"), ("start", "Running"), ("suspend", "Suspended"), ("resume", "Running")]:
            self.admin.call(method, **pod)
            watch.row(lambda row, status=status: row["cells"][1] == status)
        (fork,) = self.admin.call("fork", **pod)["names"]
        self.assertIn(fork, self.admin.socket().open("watch", kind="pods").listed())

    def test_a_deployment_is_rolled_back(self):
        web = {"kind": "Deployment", "namespace": "default", "name": "web"}
        for count in [1, 2]:
            self.admin.apply(DEPLOYMENT % (CONTAINER % (600 + count)))
            wait_until("the Deployment has a new revision", lambda count=count: len(self.admin.call("history", **web)["revisions"]) == count)
        self.assertEqual(self.admin.attempt("rollback", revision=9, **web)[0], 404)
        self.assertEqual(self.admin.call("rollback", **web)["revision"], 1)
        self.assertIn("601", self.admin.call("manifest", **web)["yaml"].split("spec:", 1)[1])


class Drain(unittest.TestCase):
    """Its name sorts last, so it runs last: it drains the node."""

    def test_a_drain_evicts_bare_pods_only_with_force(self):
        admin, node = Browser(token=SETTINGS["admin"]), SETTINGS["node"]
        admin.run_container("bare", "true")

        def drain(**options):
            states = [pod["state"] for pod in admin.call("drain", name=node, **options)["pods"] if pod["name"] == "bare"]
            return states, "unschedulable: true" in admin.call("manifest", kind="Node", name=node)["yaml"]

        self.assertEqual(drain(), (["needsForce"], False))
        self.assertEqual(drain(force=True, dryRun=True), (["evicted"], False))
        self.assertEqual(drain(force=True), (["evicted"], True))
        wait_until("the pod is deleted", lambda: admin.attempt("manifest", kind="Pod", namespace="default", name="bare")[0] == 404)


unittest.main(warnings="ignore")
