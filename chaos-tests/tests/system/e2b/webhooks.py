"""Tests life cycle webhooks with receivers on the loopback interface. The servers may reach only 127.0.0.2."""

import base64
import collections
import dataclasses
import hashlib
import http.server
import itertools
import json
import os
import pathlib
import re
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

import standardwebhooks

Json = dict[str, Any]
SECRET = "whsec_" + base64.b64encode(os.urandom(24)).decode()
STEPS = itertools.count()


def wait(condition: Callable[[], object], state: Callable[[], object] = str) -> None:
    started = reported = time.monotonic()
    while not condition():
        assert time.monotonic() < started + 90, state()
        if time.monotonic() > reported + 5:
            reported = time.monotonic()
            print("progress", next(STEPS), flush=True)
        time.sleep(0.1)


def ask(action: str, number: int = 0) -> None:
    """Waits until webhooks.rs has performed the action."""
    print(action, number, flush=True)
    wait(pathlib.Path(os.environ["RUN_DIR"], f"step-{next(STEPS)}").exists)


def bossctl(*args: str, text: str | None = None) -> str:
    result = subprocess.run([os.environ["BOSSCTL"], *args], input=text, text=True, capture_output=True, check=False)
    if result.returncode:
        raise RuntimeError(result.stderr[:2000])
    return result.stdout


def manifest(kind: str, name: str, labels: Json | None = None, **fields: Any) -> Json:
    return {"apiVersion": "boss.dev/v1", "kind": kind, "metadata": {"name": name, "labels": labels or {}}, **fields}


def pod(name: str, script: str = "true", **labels: str) -> Json:
    containers = [{"name": "main", "command": ["sh", "-c", script]}]
    return manifest("Pod", name, labels, spec={"sandboxClass": "process", "containers": containers})


@dataclasses.dataclass
class Delivery:
    path: str
    headers: dict[str, str]
    body: bytes


class Receiver(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, host: str = "127.0.0.2", tls: ssl.SSLContext | None = None) -> None:
        super().__init__((host, 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://{host}:{self.server_port}/events"
        self.location = self.url
        self.status: Callable[[Json], int] = lambda _: 200
        self.accepted: list[Delivery] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def events(self, secret: str | bytes = SECRET) -> list[Json]:
        """Verifies the accepted requests, and returns their bodies without duplicates."""
        verifier = standardwebhooks.Webhook(secret)
        bodies: dict[str, Json] = {}
        for delivery in self.accepted[:]:
            body = verifier.verify(delivery.body, delivery.headers)
            assert bodies.setdefault(delivery.headers["webhook-id"], body) == body
        return list(bodies.values())

    def lives(self) -> dict[str, list[str]]:
        lives = collections.defaultdict(list)
        for event in self.events():
            lives[event["data"]["name"]].append(event["data"]["type"])
        return dict(lives)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        status = self.server.status(json.loads(body))
        if status == 200:
            self.server.accepted.append(Delivery(self.path, dict(self.headers), body))
        self.send_response_only(status)
        self.send_header("location", self.server.location)
        if status == 429:
            self.send_header("retry-after", "2")
        self.send_header("content-length", "0")
        self.end_headers()


class Case(unittest.TestCase):
    namespace = "default"

    def setUp(self) -> None:
        print("progress", next(STEPS), flush=True)
        self.receiver = Receiver()

    def use_new_namespace(self) -> None:
        self.namespace = f"team-{os.urandom(4).hex()}"
        bossctl("create", "namespace", self.namespace)
        bossctl("label", "namespace", self.namespace, "--overwrite", "boss.dev/enforce=privileged")

    def apply(self, *objects: Json) -> None:
        bossctl("-n", self.namespace, "apply", "-f", "-", text="\n---\n".join(map(json.dumps, objects)))

    def register(self, name: str = "hook", **spec: Any) -> None:
        secret = manifest("Secret", "key", type="boss.dev/webhook", stringData={"secret": SECRET})
        spec = {"url": self.receiver.url, "secretName": "key", **spec}
        self.apply(secret, manifest("LifecycleWebhook", name, {"hook": name}, spec=spec))

    def status(self, name: str = "hook") -> Json:
        text = bossctl("-n", self.namespace, "get", "lifecyclewebhook", name, "-o", "json")
        return {"backlog": 0, "message": "", **json.loads(text).get("status", {})}

    def wait_for_message(self, name: str, text: str) -> None:
        wait(lambda: text in self.status(name)["message"], lambda: self.status(name))

    def wait_for_backlog(self, count: int) -> None:
        wait(lambda: self.status()["backlog"] == count, self.status)

    def wait_for_lives(self, expected: dict[str, list[str]]) -> None:
        wait(lambda: self.receiver.lives() == expected, lambda: (self.receiver.lives(), self.status()))


class Deliveries(Case):
    def test_a_failing_event_is_retried_and_holds_back_only_its_sandbox(self) -> None:
        self.use_new_namespace()
        self.receiver.status = lambda event: 500 if event["data"]["name"] == "stuck" else 200
        self.register(labelSelector="job=a")
        self.apply(pod("stuck", job="a"), pod("failing", "exit 3", job="a"), pod("other", job="b"))
        life = ["Created", "Started", "Ended"]
        self.wait_for_lives({"failing": life})
        self.wait_for_backlog(3)
        self.wait_for_message("hook", "500")
        self.receiver.status = lambda _: 200
        bossctl("-n", self.namespace, "delete", "pod", "failing")
        self.wait_for_lives({"stuck": life, "failing": [*life, "Deleted", "Removed"]})
        events = {event["type"]: event["data"] for event in self.receiver.events() if event["data"]["name"] != "stuck"}
        self.assertEqual([events[f"sandbox.{name}"]["user"] for name in ("created", "deleted")], ["admin"] * 2)
        ended = events["sandbox.ended"]
        self.assertEqual((ended["exitCode"], ended["reason"], ended["nodeName"]), (3, "Error", "node-1"))
        self.assertEqual({delivery.path for delivery in self.receiver.accepted}, {"/events"})

    def test_a_receiver_that_rejects_hundreds_of_events_still_gets_new_ones(self) -> None:
        self.use_new_namespace()
        self.receiver.status = lambda event: 200 if event["data"]["name"] == "known" else 404
        self.register(types=["Created"])
        unknown = [pod(f"p{index}") for index in range(520)]
        for sandbox in unknown:
            sandbox["spec"]["schedulingGates"] = [{"name": "example.com/never"}]
        self.apply(*unknown)
        self.wait_for_backlog(520)
        self.apply(pod("known"))
        self.wait_for_lives({"known": ["Created"]})
        bossctl("delete", "namespace", self.namespace)

    def test_a_receiver_can_delay_and_end_its_requests(self) -> None:
        self.use_new_namespace()
        times: list[float] = []

        def status(_: Json) -> int:
            times.append(time.monotonic())
            return 429 if len(times) == 1 else 410

        self.receiver.status = status
        self.register(types=["Created"])
        self.apply(pod("first"))
        self.wait_for_message("hook", "410 Gone")
        self.assertGreaterEqual(times[1] - times[0], 2)
        self.apply(pod("second"))
        self.wait_for_backlog(2)
        self.assertEqual(len(times), 2)
        self.receiver = Receiver()
        self.register(types=["Created"])
        self.wait_for_lives({"first": ["Created"], "second": ["Created"]})

    def test_no_address_name_redirect_or_policy_leads_past_the_egress_rules(self) -> None:
        self.use_new_namespace()
        denied, redirecting = Receiver("127.0.0.1"), Receiver()
        redirecting.status, redirecting.location = lambda _: 307, denied.url
        hosts = {"address": "127.0.0.1", "name": "localhost", "mapped": "[::ffff:127.0.0.1]"}
        for name, host in hosts.items():
            self.register(name, url=f"http://{host}:{denied.server_port}")
        self.register("redirect", url=redirecting.url)
        self.register("opaque", secretName="opaque")
        self.register(types=["Created"])
        policy: Json = {"podSelector": {"matchLabels": {"hook": "hook"}}, "policyTypes": ["Egress"]}
        self.apply(manifest("Secret", "opaque", stringData={"secret": SECRET}), manifest("NetworkPolicy", "p", spec=policy))
        self.apply(pod("p"))
        for name in hosts:
            self.wait_for_message(name, "webhook_egress")
        self.wait_for_message("redirect", "307")
        self.wait_for_message("opaque", "boss.dev/webhook")
        self.wait_for_message("hook", "NetworkPolicies")
        self.assertEqual(denied.accepted + self.receiver.accepted, [])
        policy["egress"] = [{"to": [{"ipBlock": {"cidr": "127.0.0.2/32"}}], "ports": [{"port": self.receiver.server_port}]}]
        self.apply(manifest("NetworkPolicy", "p", spec=policy))
        self.wait_for_lives({"p": ["Created"]})

    def test_the_certificate_is_verified_and_a_corrected_webhook_keeps_its_backlog(self) -> None:
        self.use_new_namespace()
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with tempfile.TemporaryDirectory() as directory:
            command = (
                "openssl req -x509 -newkey ed25519 -nodes -subj /CN=receiver -keyout key -out crt"
                " -addext subjectAltName=IP:127.0.0.2 -addext basicConstraints=CA:FALSE"
            )
            subprocess.run(command.split(), cwd=directory, capture_output=True, check=True)
            tls.load_cert_chain(f"{directory}/crt", f"{directory}/key")
            bundle = base64.b64encode(pathlib.Path(directory, "crt").read_bytes()).decode()
        self.receiver = Receiver(tls=tls)
        self.register(types=["Created"])
        self.apply(pod("p"))
        self.wait_for_message("hook", "certificate")
        self.register(types=["Created"], caBundle=bundle)
        self.wait_for_lives({"p": ["Created"]})

    def test_invalid_fields_are_named(self) -> None:
        invalid: Json = {"url": "ftp://a", "secretName": "", "types": ["Born"], "labelSelector": "=", "format": "x"}
        for field, value in invalid.items():
            with self.assertRaisesRegex(RuntimeError, f"spec.{field}"):
                self.register(**{field: value})


class E2b(Case):
    def call(self, method: str, path: str, body: Json | None = None) -> tuple[int, Any]:
        headers = {"x-api-key": f"{self.namespace}:{os.environ['TENANT_TOKEN']}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{os.environ['API_URL']}/events/{path}", data, headers, method=method)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(os.environ["API_CA"])
        try:
            with urllib.request.urlopen(request, context=tls) as response:
                return response.status, json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def grant_edit(self) -> None:
        role, user = {"kind": "ClusterRole", "name": "edit"}, {"kind": "User", "name": "alice"}
        self.apply(manifest("RoleBinding", "alice", roleRef=role, subjects=[user]))

    def test_a_sandbox_causes_e2bs_events_with_both_signatures(self) -> None:
        import e2b

        self.grant_edit()
        types = [f"sandbox.lifecycle.{name}" for name in ("created", "paused", "resumed", "checkpointed", "killed")]
        settings = {"name": "My hook", "url": self.receiver.url, "events": types}
        for invalid in ({"events": ["x"]}, {"url": "x"}, {"signatureSecret": None}):
            self.assertEqual(self.call("POST", "webhooks", {**settings, "signatureSecret": "s", **invalid})[0], 400)
        status, hook = self.call("POST", "webhooks", {**settings, "signatureSecret": "first", "enabled": False})
        self.assertEqual(status, 201, hook)
        self.assertEqual(set(hook), {*settings, "id", "teamId", "createdAt", "enabled"})
        expiring = e2b.Sandbox.create(timeout=600)
        path, hook["enabled"] = f"webhooks/{hook['id']}", True
        self.assertEqual(self.call("PATCH", path, {"signatureSecret": "second", "enabled": True}), (200, hook))
        self.assertEqual(self.call("GET", "webhooks"), (200, [hook]))

        box = e2b.Sandbox.create(metadata={"job": "a b"})
        box.pause()
        box.connect()
        box.create_snapshot()
        box.kill()
        expiring.set_timeout(1)
        wait(lambda: len(self.receiver.accepted) >= 6, lambda: self.receiver.accepted)
        events = self.receiver.events(b"second")
        self.assertEqual([event["type"] for event in events], [*types, types[-1]])
        self.assertEqual(events[4]["event_data"], {"sandbox_metadata": {"job": "a b"}, "kill_reason": "request"})
        self.assertEqual(events[5]["event_data"]["kill_reason"], "timeout")
        for delivery in self.receiver.accepted:
            signature = base64.b64encode(hashlib.sha256(b"second" + delivery.body).digest()).decode().rstrip("=")
            self.assertEqual(delivery.headers["e2b-signature"], signature)
            self.assertEqual(delivery.headers["e2b-webhook-id"], hook["id"])

        _, listed = self.call("GET", f"sandboxes/{expiring.sandbox_id}?orderAsc=true")
        self.assertEqual([event["type"].split(".")[2] for event in listed], ["created", "updated", "killed"])
        _, listed = self.call("GET", f"sandboxes?types={types[-1]}&offset=1&limit=1")
        self.assertEqual([(event["id"], event["sandboxId"]) for event in listed], [(events[4]["id"], box.sandbox_id)])
        self.assertEqual([self.call("GET", f"sandboxes{rest}")[0] for rest in ("/none", "?limit=0")], [404, 400])
        self.assertEqual([self.call(method, path)[0] for method in ("GET", "DELETE", "GET")], [200, 200, 404])
        wait(lambda: hook["id"] not in bossctl("get", "secrets"))

    def test_events_need_a_permission_and_a_new_namespace_has_none(self) -> None:
        self.use_new_namespace()
        sandbox = pod("p", "sleep 600", **{"boss.dev/api": "e2b"})
        sandbox["metadata"]["annotations"] = {"e2b.boss.dev/sandbox": "{}"}
        sandbox["spec"]["nodeSelector"] = {"missing": "true"}
        self.apply(sandbox)
        self.assertEqual([self.call("GET", path)[0] for path in ("sandboxes", "webhooks")], [403, 403])
        self.grant_edit()
        self.assertEqual([event["sandboxId"] for event in self.call("GET", "sandboxes")[1]], ["p"])
        bossctl("delete", "namespace", self.namespace)
        wait(lambda: self.namespace not in bossctl("get", "namespaces"))
        bossctl("create", "namespace", self.namespace)
        self.grant_edit()
        self.assertEqual(self.call("GET", "sandboxes"), (200, []))


def metric(server: int, name: str) -> float:
    [config] = pathlib.Path(os.environ["RUN_DIR"]).glob(f"*/servers/{server}/server.toml")
    address = re.findall(r'^http = "(.*)"', config.read_text(), re.MULTILINE)[0]
    with urllib.request.urlopen(f"http://{address}/metrics") as response:
        return sum(map(float, re.findall(rf"^{name} (.*)", response.read().decode(), re.MULTILINE)))


class Faults(Case):
    def test_every_event_arrives_in_order(self) -> None:
        expected: dict[str, list[str]] = {}

        def burst(count: int) -> None:
            names = [f"p{len(expected) + index}" for index in range(count)]
            self.apply(*(pod(name, burst="true") for name in names))
            bossctl("delete", "pods", "-l", "burst")
            expected.update({name: ["Created", "Deleted", "Removed"] for name in names})
            ask("progress")

        refused, started = itertools.count(1), time.monotonic()
        self.receiver.status = lambda _: next(refused) and 503
        self.register()
        # Server 3 gets these revisions in a Raft snapshot, and must then deliver their events.
        ask("kill", 3)
        for _ in range(25):
            burst(10)
        self.wait_for_backlog(750)
        self.assertLess(next(refused), 450 + 20 * (time.monotonic() - started), "retries are not paced")
        bossctl("cluster", "compact")
        wait(lambda: all(metric(server, "boss_raft_log_purged_index") for server in (1, 2)))
        ask("start", 3)
        wait(lambda: metric(3, "boss_raft_snapshots_installed_total"))
        bossctl("cluster", "transfer-leader", "3")
        attempts = itertools.count()
        self.receiver.status = lambda _: 503 if next(attempts) % 20 == 0 else 200
        wait(lambda: len(self.receiver.accepted) > 200, self.status)
        for _ in range(3):
            burst(25)
            ask("kill-leader")
        wait(lambda: len({sent.body for sent in self.receiver.accepted}) >= 3 * len(expected), self.status)
        self.assertEqual(self.receiver.lives(), expected)
        self.wait_for_backlog(0)
        self.assertNotIn("lastGapTime", self.status())
        ask("join")
        ask("compare", 3 * len(expected))


if __name__ == "__main__":
    try:
        unittest.main()
    finally:
        print("done", flush=True)
