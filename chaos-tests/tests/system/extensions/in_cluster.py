"""How a pod reaches the API: the Service `kubernetes`, and the token's volume. `Reviews` passes against kube-apiserver 1.34 too."""

import unittest

from support import Case, Json, add, allow, call, named, pod_spec, send, until

TOKEN_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"
SERVICE = "/api/v1/namespaces/default/services/kubernetes"
CLIENT = """
import http.client, os, ssl, sys
tls = ssl.create_default_context(cafile=sys.argv[1] + "/ca.crt")
token = open(sys.argv[1] + "/token").read()
for host in [os.environ["KUBERNETES_SERVICE_HOST"], *sys.argv[2:]]:
    connection = http.client.HTTPSConnection(host, context=tls, timeout=20)
    connection.request("GET", "/api", headers={"Authorization": "Bearer " + token})
    print(connection.getresponse().status)
"""


class Reviews(Case):
    def test_webhooks_see_the_token_volume_unless_the_pod_opts_out(self) -> None:
        until(lambda: send("GET", f"{self.core}/serviceaccounts/default").code == 200)
        self.install("mutating", self.webhook(lambda _: add("/metadata/labels", {"a": "b"}), "pods", "CREATE UPDATE"))
        self.install("validating", self.webhook(allow, "pods", "CREATE UPDATE"))
        spec = pod_spec() | {"initContainers": pod_spec(name="init")["containers"]}
        call("POST", f"{self.core}/pods", named("with", spec=spec))
        call("PATCH", f"{self.core}/pods/with", {"metadata": {"labels": {"a": "c"}}})
        self.assertGreaterEqual(len(self.seen), 4)
        for seen in [request["object"]["spec"] for request in self.seen]:
            [volume] = seen["volumes"]
            self.assertRegex(volume["name"], "^kube-api-access-[a-z0-9]{5}$")
            sources = [name for source in volume["projected"]["sources"] for name in source]
            self.assertEqual(sources, ["serviceAccountToken", "configMap", "downwardAPI"])
            for container in seen["containers"] + seen["initContainers"]:
                self.assertEqual(container["volumeMounts"], [{"name": volume["name"], "mountPath": TOKEN_PATH, "readOnly": True}])
        call("POST", f"{self.core}/pods", named("without", spec=spec | {"automountServiceAccountToken": False}))
        self.assertNotIn("volumes", self.seen[-1]["object"]["spec"])


class Pods(Case):
    def test_the_service_lists_the_servers_and_is_recreated(self) -> None:
        call("DELETE", SERVICE)
        until(lambda: send("GET", SERVICE).code == 200)
        [port] = call("GET", SERVICE)["spec"]["ports"]
        [subset] = call("GET", SERVICE.replace("services", "endpoints"))["subsets"]
        self.assertEqual((port["name"], port["port"], port["targetPort"]), ("https", 443, subset["ports"][0]["port"]))

    def test_an_injected_container_reaches_the_service_with_a_copy_of_the_mount(self) -> None:
        hosts = [call("GET", SERVICE)["spec"]["clusterIP"], "kubernetes.default", "kubernetes.default.svc.cluster.local"]
        paths = {"same": TOKEN_PATH, "elsewhere": "/token"}

        def inject(request: Json) -> Json:
            path = paths[request["name"]]
            [mount] = request["object"]["spec"]["containers"][0]["volumeMounts"]
            sidecar = pod_spec(name="agent", command=["python3", "-c", CLIENT, path, *hosts], volumeMounts=[mount | {"mountPath": path}])
            return add("/spec/containers/-", sidecar["containers"][0])

        self.install("mutating", self.webhook(inject, "pods", "CREATE"))
        self.install("mutating", self.webhook(lambda _: add("/spec/volumes/-", {"name": "more", "emptyDir": {}}), "pods", "CREATE"))
        for name in paths:
            pod = call("POST", f"{self.core}/pods", named(name, spec=pod_spec(command=["sleep", "0"]) | {"restartPolicy": "Never"}))
            self.assertEqual(len(pod["spec"]["volumes"]), 1 if name == "same" else 2)
        until(lambda: all(pod["status"]["phase"] in ("Succeeded", "Failed") for pod in call("GET", f"{self.core}/pods")["items"]))
        for name in paths:
            self.assertEqual(self.cli("kubectl", f"logs {name} -c agent"), "200\n200\n200\n200")


if __name__ == "__main__":
    unittest.main()
