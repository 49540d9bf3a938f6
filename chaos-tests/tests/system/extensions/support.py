"""An API client for the current kubeconfig, and a webhook server on loopback."""

import base64
import http.client
import json
import os
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from kubernetes import client, config

Json = Any
Answer = Callable[[Json], Json]

config.load_kube_config()
SETTINGS = client.Configuration.get_default_copy()
CREDENTIAL = {auth["key"]: auth["value"] for auth in SETTINGS.auth_settings().values()}
TLS = ssl.create_default_context(cafile=SETTINGS.ssl_ca_cert)
if SETTINGS.cert_file:
    TLS.load_cert_chain(SETTINGS.cert_file, SETTINGS.key_file)
IMAGE = "localhost/python:latest"
REGISTRATION = "/apis/admissionregistration.k8s.io/v1"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


@dataclass
class Reply:
    code: int
    headers: http.client.HTTPMessage
    body: Json


def connect() -> http.client.HTTPSConnection:
    return http.client.HTTPSConnection(SETTINGS.host.removeprefix("https://"), context=TLS, timeout=60)


def send(method: str, path: str, body: Json = None, headers: dict[str, str] | None = None) -> Reply:
    connection = connect()
    content = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
    connection.request(method, path, body and json.dumps(body), CREDENTIAL | content | (headers or {}))
    response = connection.getresponse()
    # kube-apiserver responds in plain text until it knows the group of a new CustomResourceDefinition.
    is_text = response.status == 404 and response.headers.get_content_type() == "text/plain"
    reply = Reply(response.status, response.headers, response.read().decode() if is_text else json.load(response))
    connection.close()
    return reply


def call(method: str, path: str, body: Json = None) -> Json:
    reply = send(method, path, body)
    assert reply.code < 300, reply.body
    return reply.body


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + 90
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.05)
    return result


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def certificate(name: str) -> dict[str, str]:
    """Returns a self-signed certificate for a name such as IP:127.0.0.1, and its key."""
    with tempfile.TemporaryDirectory() as directory:
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
        command += f" -keyout tls.key -out tls.crt -addext subjectAltName={name}"
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        return {file.name: file.read_text() for file in Path(directory).iterdir()}


def allow(_request: Json) -> Json:
    return {"allowed": True}


def deny(_request: Json) -> Json:
    return {"allowed": False, "status": {"message": "no"}}


def add(path: str, value: Json) -> Json:
    patch = json.dumps([{"op": "add", "path": path, "value": value}])
    return {"allowed": True, "patchType": "JSONPatch", "patch": encode(patch)}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        response = {"uid": request["uid"]} | ANSWERS[self.path.split("?")[0][1:]](request)
        body = json.dumps(review | {"response": response}).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    request_queue_size = 512

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignores the connections that the API server abandons after a timeout."""


def start_server() -> int:
    server = Server(("127.0.0.1", 0), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile("w", buffering=1) as file:
        file.write("".join(PEM.values()))
        context.load_cert_chain(file.name)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


ANSWERS: dict[str, Answer] = {}
PEM = certificate("IP:127.0.0.1")
PORT = start_server()


def endpoint(answer: Answer) -> Json:
    path = uuid.uuid4().hex
    ANSWERS[path] = answer
    return {"url": f"https://127.0.0.1:{PORT}/{path}", "caBundle": encode(PEM["tls.crt"])}


def named(name: str, **fields: Json) -> Json:
    return {"metadata": {"name": name}, **fields}


class Case(unittest.TestCase):
    """Gives each test a namespace, and webhooks that match only there."""

    maxDiff = None

    def setUp(self) -> None:
        self.namespace = f"t{uuid.uuid4().hex[:8]}"
        self.core = f"/api/v1/namespaces/{self.namespace}"
        self.apps = f"/apis/apps/v1/namespaces/{self.namespace}"
        self.seen: list[Json] = []
        self.create_temporary("/api/v1/namespaces", named(self.namespace))

    def create_temporary(self, collection: str, body: Json) -> str:
        path = f"{collection}/{call('POST', collection, body)['metadata']['name']}"
        self.addCleanup(send, "DELETE", path)
        return path

    def webhook(self, answer: Answer, resources: str = "configmaps", operations: str = "*", **fields: Json) -> Json:
        def record(request: Json) -> Json:
            self.seen.append(request)
            return answer(request)

        rule = {"apiGroups": ["*"], "apiVersions": ["*"], "resources": resources.split(), "operations": operations.split()}
        return {
            "name": "a.example.com",
            "clientConfig": endpoint(record),
            "rules": [rule],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}},
            "matchConditions": [{"name": "own", "expression": "!has(request.name) || request.name != 'kube-root-ca.crt'"}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        } | fields

    def install(self, phase: str, *webhooks: Json) -> str:
        """Creates a configuration, and waits until it is in effect: kube-apiserver caches them."""
        name = uuid.uuid4().hex
        marker = self.webhook(deny, "limitranges", name=f"{name}.example.com", clientConfig=endpoint(deny))
        marker["objectSelector"] = {"matchLabels": {"marker": name}}
        path = self.create_temporary(f"{REGISTRATION}/{phase}webhookconfigurations", named(name, webhooks=[marker, *webhooks]))
        limits = [{"type": "Container", "max": {"cpu": "1"}}]
        probe = {"metadata": {"name": "probe", "labels": {"marker": name}}, "spec": {"limits": limits}}
        until(lambda: send("POST", f"{self.core}/limitranges?dryRun=All", probe).code in (400, 500))
        return path

    def grant(self, group: str, resource: str, verbs: str) -> dict[str, str]:
        """Returns the headers of a new service account that has only this permission."""
        name = f"u{uuid.uuid4().hex[:8]}"
        rbac = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{self.namespace}"
        subject = {"kind": "ServiceAccount", "name": name, "namespace": self.namespace}
        call("POST", f"{self.core}/serviceaccounts", named(name))
        call("POST", f"{rbac}/roles", named(name, rules=[{"apiGroups": [group], "resources": [resource], "verbs": verbs.split()}]))
        call("POST", f"{rbac}/rolebindings", named(name, roleRef={"kind": "Role", "name": name}, subjects=[subject]))
        token = call("POST", f"{self.core}/serviceaccounts/{name}/token", {"spec": {}})["status"]["token"]
        return {"authorization": f"Bearer {token}"}

    def cli(self, program: str, line: str, fails: bool = False) -> str:
        """Runs bossctl or kubectl. Returns its output, or its error if it must fail."""
        command = [os.environ[program.upper()], "-n", self.namespace, *line.split()]
        result = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        self.assertEqual(result.returncode != 0, fails, result)
        return (result.stderr if fails else result.stdout).strip()


def pod_spec(**container: Json) -> Json:
    main = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "600"]}
    return {"containers": [main | container], "terminationGracePeriodSeconds": 0}


def deployment(name: str, replicas: int, spec: Json = None) -> Json:
    template = {"metadata": {"labels": {"app": name}}, "spec": spec or pod_spec()}
    return named(name, spec={"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template})


def definition(group: str, *versions: str) -> Json:
    """Returns the definition of Widgets, which are stored in the first version."""
    spec = {"type": "object", "properties": {"size": {"type": "integer"}, "color": {"type": "string", "default": "red"}}}
    status = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}}
    subresources = {"status": {}, "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}}
    common = {"served": True, "schema": schema, "subresources": subresources}
    listed = [{"name": name, "storage": name == versions[0]} | common for name in versions]
    names = {"kind": "Widget", "plural": "widgets"}
    return named(f"widgets.{group}", spec={"group": group, "scope": "Namespaced", "names": names, "versions": listed})
