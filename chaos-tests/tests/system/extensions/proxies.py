"""The proxy subresources, an APIService and a webhook, all served by one pod. Needs a node."""

import unittest
from pathlib import Path

from support import (
    Case,
    allow,
    call,
    certificate,
    connect,
    encode,
    named,
    pod_spec,
    send,
    until,
)

AUTHENTICATION = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"


class Proxies(Case):
    def setUp(self) -> None:
        super().setUp()
        pem = certificate(f"DNS:web.{self.namespace}.svc")
        self.client_config = {"service": {"namespace": self.namespace, "name": "web"}, "caBundle": encode(pem["tls.crt"])}
        self.group = f"{self.namespace}.example.com"
        spec = self.client_config | {"group": self.group, "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
        self.api = self.create_temporary("/apis/apiregistration.k8s.io/v1/apiservices", named(f"v1.{self.group}", spec=spec))
        until(lambda: "ServiceNotFound" in str(call("GET", self.api)))
        self.assertEqual(send("GET", f"/apis/{self.group}/v1").code, 503)
        self.assertNotIn(self.group, str(call("GET", "/apis")))
        ca = until(lambda: send("GET", AUTHENTICATION).body.get("data"))["requestheader-client-ca-file"]
        self.start_backend(pem | {"front-proxy.crt": ca, "backend.py": Path(__file__).with_name("backend.py").read_text()})
        until(lambda: "Passed" in str(call("GET", self.api)))
        until(lambda: send("GET", f"{self.core}/pods/web/proxy/").code == 200)

    def start_backend(self, files: dict[str, str]) -> None:
        call("POST", f"{self.core}/secrets", named("app", stringData=files))
        mounts = [{"name": "app", "mountPath": "/app"}]
        spec = pod_spec(command=["python3", "/app/backend.py"], ports=[{"containerPort": 8080}], volumeMounts=mounts)
        spec["volumes"] = [{"name": "app", "secret": {"secretName": "app"}}]
        call("POST", f"{self.core}/pods", {"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": spec})
        ports = [{"name": "http", "port": 80, "targetPort": 8080}, {"name": "tls", "port": 443, "targetPort": 8443}]
        call("POST", f"{self.core}/services", named("web", spec={"selector": {"app": "web"}, "ports": ports}))

    def test_a_pod_serves_proxy_requests_an_api_and_a_webhook(self) -> None:
        for check in [self.check_proxy, self.check_revocation, self.check_api_service, self.check_webhook]:
            with self.subTest(check.__name__):
                check()

    def check_proxy(self) -> None:
        for target in ["pods/web", "pods/https:web:8443", "services/web:80", "services/https:web:tls"]:
            seen = call("GET", f"{self.core}/{target}/proxy/a%20b?c=d")
            self.assertEqual((seen["path"], seen["peer"]), ("/a%20b?c=d", None))
        for target, code in [("pods/none", 404), ("pods/web:9", 503), ("pods/web:99999", 503), ("services/web:9", 503)]:
            self.assertEqual(send("GET", f"{self.core}/{target}/proxy/").code, code)
        path = f"{self.core}/pods/web/proxy/"
        self.assertEqual(call("POST", path, {"request": {"uid": "1"}})["response"]["uid"], "1")
        reader = self.grant("", "pods/proxy", "get")
        reply = send("GET", path, headers=reader | {"Cookie": "a=b", "X-Remote-User": "admin", "X-Own": "1"})
        self.assertEqual(set(reply.body["headers"]), {"accept-encoding", "content-type", "host", "x-own"})
        self.assertIsNone(reply.headers["Set-Cookie"])
        self.assertIn("sandbox", reply.headers["Content-Security-Policy"])
        self.assertEqual(send("POST", path, headers=reader).code, 403)
        self.assertEqual(send("GET", path, headers=self.grant("", "pods", "get")).code, 403)
        self.assertEqual(send("GET", path, headers={"Impersonate-User": "nobody"}).code, 403)

    def check_revocation(self) -> None:
        connection = connect()
        self.addCleanup(connection.close)
        upgrade = self.grant("", "pods/proxy", "get") | {"Connection": "upgrade", "Upgrade": "echo"}
        connection.request("GET", f"{self.core}/pods/web/proxy/", headers=upgrade)
        self.assertEqual(connection.getresponse().status, 101)
        connection.sock.sendall(b"ping\n")
        self.assertEqual(connection.sock.recv(5), b"ping\n")
        call("DELETE", f"/apis/rbac.authorization.k8s.io/v1/namespaces/{self.namespace}/rolebindings")
        self.assertEqual(connection.sock.recv(5), b"")

    def check_api_service(self) -> None:
        self.assertIn(self.group, [group["name"] for group in call("GET", "/apis")["groups"]])
        self.assertEqual(call("GET", f"/apis/{self.group}")["preferredVersion"]["version"], "v1")
        things = f"/apis/{self.group}/v1/namespaces/{self.namespace}/things"
        lister = self.grant(self.group, "*", "list")
        seen = send("GET", things, headers=lister | {"X-Remote-Group": "system:admins", "Connection": "x-remote-user"}).body
        self.assertEqual((seen["path"], seen["peer"]), (things, "front-proxy-client"))
        self.assertRegex(seen["headers"]["x-remote-user"][0], f"^system:serviceaccount:{self.namespace}:")
        self.assertNotIn("system:admins", seen["headers"]["x-remote-group"])
        self.assertNotIn("authorization", seen["headers"])
        for path in [f"{things}/a", f"{things}?watch=1", f"/apis/{self.group}/v1/things"]:
            self.assertEqual(send("GET", path, headers=lister).code, 403)
        call("PATCH", self.api, {"spec": {"caBundle": encode(certificate("DNS:other")["tls.crt"])}})
        self.assertEqual(send("GET", things).code, 503)
        call("PATCH", self.api, {"spec": {"caBundle": None, "insecureSkipTLSVerify": True}})
        call("GET", things)

    def check_webhook(self) -> None:
        self.install("validating", self.webhook(allow, "configmaps pods/proxy", clientConfig=self.client_config))
        for reply in [send("POST", f"{self.core}/configmaps", named("m")), send("GET", f"{self.core}/pods/web/proxy/")]:
            self.assertIn("denied the request: /?timeout=10s", reply.body["message"])


if __name__ == "__main__":
    unittest.main()
