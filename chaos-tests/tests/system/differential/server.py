"""A client of one API server, with keep-alive connections."""

import json
from dataclasses import dataclass
from typing import Any

import urllib3
from kubernetes import client, config

# Stands for the UID of the test's namespace in requests and responses, because each server assigns its own.
NAMESPACE_UID = "$UID"


@dataclass
class Reply:
    code: int
    body: Any
    warnings: list[str]

    @property
    def ok(self) -> bool:
        return self.code < 300


class Server:
    def __init__(self, kubeconfig: str) -> None:
        settings = client.Configuration()
        config.load_kube_config(kubeconfig, client_configuration=settings)
        self.host = settings.host
        self.namespace_uid = NAMESPACE_UID
        self.headers = {auth["key"]: auth["value"] for auth in settings.auth_settings().values()}
        self.pool = urllib3.PoolManager(ca_certs=settings.ssl_ca_cert, cert_file=settings.cert_file, key_file=settings.key_file)

    def send(self, method: str, path: str, body: object = None) -> Reply:
        headers = self.headers | {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        text = None if body is None else json.dumps(body).replace(NAMESPACE_UID, self.namespace_uid)
        response = self.pool.request(method, self.host + path, body=text, headers=headers)
        returned = json.loads(response.data.decode().replace(self.namespace_uid, NAMESPACE_UID))
        return Reply(response.status, returned, response.headers.getlist("Warning"))

    def create_namespace(self, name: str, labels: dict[str, str] | None = None) -> None:
        self.send("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        self.namespace_uid = self.send("GET", f"/api/v1/namespaces/{name}").body["metadata"]["uid"]
        self.send("POST", f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})
