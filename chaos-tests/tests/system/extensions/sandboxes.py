"""Webhooks for Boss's own operations, and fast-sandbox's kinds. Needs a node."""

import tempfile
import threading
import unittest
from pathlib import Path

from support import (
    IMAGE,
    Case,
    Json,
    add,
    allow,
    call,
    deny,
    deployment,
    named,
    pod_spec,
    send,
    until,
)

CRDS = Path(__file__).parents[4] / "docs/migrate/fast-sandbox-crds.yaml"


def inject(value: str) -> Json:
    return add("/spec/containers/0/env", [{"name": "INJECTED", "value": value}])


class Webhooks(Case):
    def pods(self, app: str) -> Json:
        return call("GET", f"{self.core}/pods?labelSelector=app={app}")["items"]

    def test_a_controller_calls_once_for_each_pod_and_waits_for_none(self) -> None:
        released = threading.Event()
        self.addCleanup(released.set)
        selector = {"matchLabels": {"app": "slow"}}
        slow = self.webhook(lambda request: released.wait() and inject(request["name"]), "pods", "CREATE", timeoutSeconds=30)
        self.install("mutating", slow | {"objectSelector": selector})
        unschedulable = pod_spec() | {"nodeSelector": {"no": "node"}}
        call("POST", f"{self.apps}/deployments", deployment("slow", 20, unschedulable))
        until(lambda: self.seen)
        call("POST", f"{self.apps}/deployments", deployment("other", 1, unschedulable))
        until(lambda: self.pods("other"))
        self.assertEqual(self.pods("slow"), [])
        released.set()
        until(lambda: len(self.pods("slow")) == 20)
        for pod in self.pods("slow"):
            self.assertEqual(pod["spec"]["containers"][0]["env"][0]["value"], pod["metadata"]["name"])

        self.install("validating", self.webhook(allow, "replicasets", "UPDATE"))
        guard = self.install("validating", self.webhook(deny, "pods", "DELETE"))
        call("PATCH", f"{self.apps}/deployments/other/scale", {"spec": {"replicas": 0}})
        until(lambda: "denied the request: no" in str(call("GET", f"{self.core}/events")))
        until(lambda: "FailedDelete" in str(self.pods("other")[0]["status"]))
        until(lambda: "FailedDelete" in str(call("GET", f"{self.apps}/deployments/other")["status"]))
        self.assertIn("ReplicaSet", [seen["kind"]["kind"] for seen in self.seen])
        call("DELETE", guard)
        until(lambda: not self.pods("other"))

    def test_a_call_that_outlasts_a_clients_attempt_is_made_once(self) -> None:
        released = threading.Event()
        self.addCleanup(released.set)
        self.install("validating", self.webhook(lambda _: released.wait(), timeoutSeconds=4, failurePolicy="Ignore"))
        self.cli("bossctl", "create configmap m")
        self.assertEqual(len(self.seen), 1)

    def test_a_webhook_that_drops_unknown_fields_changes_only_what_it_means_to(self) -> None:
        def typed(request: Json) -> Json:
            """Rewrites the spec as a Go program with Kubernetes' types does."""
            spec = {name: value for name, value in request["object"]["spec"].items() if name not in extensions}
            (main,) = spec["containers"]
            main.pop("init", None)
            return add("/spec", spec | {"containers": [main | {"workingDir": "/tmp"}]})

        def create(name: str, spec: Json) -> Json:
            call("POST", f"{self.core}/pods", named(name, spec=pod_spec() | {"nodeSelector": {"no": "node"}} | spec))
            return call("GET", f"/apis/boss.dev/v1/namespaces/{self.namespace}/pods/{name}")["spec"]

        extensions = {"sandboxClass": "microvm", "network": {"mode": "nat", "egress": ["example.com"]}}
        expected = [create("a", {}), create("b", extensions)]
        self.install("mutating", self.webhook(typed, "pods", "CREATE"))
        mutated = [create("c", {}), create("d", extensions)]
        self.assertEqual([spec["containers"][0].pop("workingDir") for spec in mutated], ["/tmp"] * 2)
        self.assertEqual(mutated, expected)

    def test_run_and_exec_follow_their_container_behind_an_injected_one(self) -> None:
        sidecar = pod_spec()["containers"][0] | {"name": "proxy"}
        self.install("mutating", self.webhook(lambda _: add("/spec/containers/0", sidecar), "pods", "CREATE"))
        self.assertEqual(self.cli("bossctl", f"run --rm --stop-timeout 0 {IMAGE} echo hello"), "hello")
        self.assertIn("missing", self.cli("bossctl", f"run --rm --stop-timeout 0 {IMAGE} missing", fails=True))
        pod = self.cli("bossctl", f"run -d --stop-timeout 0 -e WHO=main {IMAGE} sleep 600")
        self.assertEqual(self.cli("bossctl", f"exec {pod} -- printenv WHO"), "main")

    def test_a_build_step_runs_beside_an_injected_container(self) -> None:
        sidecar = pod_spec()["containers"][0] | {"name": "proxy"}
        self.install("mutating", self.webhook(lambda _: add("/spec/containers/0", sidecar), "pods", "CREATE"))
        context = Path(self.enterContext(tempfile.TemporaryDirectory()))

        def build(command: str, fails: bool = False) -> str:
            (context / "Dockerfile").write_text(f"FROM {IMAGE}\nRUN --mount=target=/context {command}")
            return self.cli("bossctl", f"build --network none -t app {context}", fails)

        build("ls /context >/built")
        self.assertEqual(self.cli("bossctl", "run --rm --stop-timeout 0 app cat /built"), "Dockerfile")
        self.assertRegex(build("echo $((6 * 7))nd; exit 3", fails=True), "(?s)42nd.*exited with code 3")
        sidecar["image"] = "localhost/missing"
        self.assertIn("proxy that a webhook has added cannot start", build("true", fails=True))
        sidecar["volumeMounts"] = [{"name": "build-mount-0", "mountPath": "/shared"}]
        self.assertIn("a webhook has added a container", build("true", fails=True))

    def test_claims_forks_resets_and_commands_are_reviewed(self) -> None:
        value = ["first"]
        self.install("mutating", self.webhook(lambda _: inject(value[0]), "pods", "CREATE"))
        self.cli("bossctl", f"create pool p --image {IMAGE} -- sleep 600")
        pool = f"/apis/boss.dev/v1/namespaces/{self.namespace}/sandboxpools/p"
        for answer, start in [("first", "warm"), ("second", "cold")]:
            until(lambda: call("GET", pool).get("status", {}).get("ready"))
            value[0] = answer
            pod = self.cli("bossctl", "run -d --pool p")
            self.assertEqual(self.cli("bossctl", f"exec {pod} -- printenv INJECTED"), answer)
            self.assertEqual(call("GET", f"{self.core}/pods/{pod}")["metadata"]["annotations"]["boss.dev/claim"], start)
        # Each copy gets its own value, and a webhook that is added later applies too.
        value[0] = "third"
        self.install("mutating", self.webhook(lambda _: add("/spec/containers/0/workingDir", "/etc"), "pods", "CREATE"))
        forks = self.cli("bossctl", f"fork {pod} --count 2").split()
        self.cli("bossctl", f"reset {pod}")
        for name in [pod, *forks]:
            seen = [self.cli("bossctl", f"exec {name} -- {command}") for command in ["printenv INJECTED", "pwd"]]
            self.assertEqual(seen, ["third", "/etc"])

        self.install("validating", self.webhook(deny, "pods pods/exec", "CREATE CONNECT"))
        for line in ["run -d --pool p", f"fork {pod}", f"run -d {IMAGE}", f"cp {__file__} {pod}:/tmp/a", f"exec {pod} -- id"]:
            self.assertIn("denied the request: no", self.cli("bossctl", line, fails=True))
        self.assertIn(["id"], [seen["object"].get("command") for seen in self.seen])

    def test_a_fork_gets_new_values_from_an_injector_but_no_second_sidecar(self) -> None:
        def injector(request: Json) -> Json:
            spec, env = request["object"]["spec"], [{"name": "POD", "value": request["name"]}]
            main, *others = spec["containers"]
            main = main | {"env": main.get("env", []) + env, "args": [*main.get("args", []), "1"]}
            sidecar = pod_spec()["containers"][0] | {"name": "proxy", "env": env}
            volumes = [*spec.get("volumes", []), {"name": "cache", "emptyDir": {}}]
            return add("/spec", spec | {"containers": [main, *others, sidecar], "volumes": volumes})

        self.install("mutating", self.webhook(injector, "pods", "CREATE"))
        self.cli("bossctl", f"run -d --name source --stop-timeout 0 {IMAGE} sleep 600")
        fork = self.cli("bossctl", "fork source")
        source, copy = (call("GET", f"{self.core}/pods/{name}")["spec"] for name in ("source", fork))
        self.assertEqual([container["env"] for container in copy["containers"]], [[{"name": "POD", "value": fork}]] * 2)
        self.assertEqual((copy["volumes"], copy["containers"][0]["args"]), (source["volumes"], source["containers"][0]["args"]))

    def test_a_webhook_on_pods_sees_resizes_and_every_way_to_lose_the_files(self) -> None:
        self.cli("bossctl", f"run -d --name kept --stop-timeout 0 {IMAGE} sleep 600")
        self.cli("bossctl", "snapshot create kept saved")
        guard = self.install("validating", self.webhook(deny, "pods", "UPDATE"))
        self.assertIn("denied the request: no", self.cli("bossctl", "resize kept --memory 128Mi", fails=True))
        call("DELETE", guard)

        guard = self.install("validating", self.webhook(deny, "pods", "DELETE"))
        for line in ["reset kept", "snapshot restore kept saved", "extend --exact kept 1s"]:
            self.assertIn("denied the request: no", self.cli("bossctl", line, fails=True))
        call("POST", f"{self.core}/pods", named("expires", spec=pod_spec() | {"expiry": {"afterSeconds": 1}}))
        until(lambda: "denied the request: no" in str(call("GET", f"{self.core}/events")))
        self.assertNotIn("deletionTimestamp", call("GET", f"{self.core}/pods/expires")["metadata"])
        call("DELETE", guard)
        until(lambda: send("GET", f"{self.core}/pods/expires").code == 404)


class FastSandbox(Case):
    def setUp(self) -> None:
        super().setUp()
        self.cli("kubectl", f"apply -f {CRDS}")
        # Refreshes the cache in which `sandboxpool` still means the kind of Boss.
        self.cli("kubectl", "api-resources")
        self.api = f"/apis/sandbox.fast.io/v1alpha1/namespaces/{self.namespace}"
        spec = {"capacity": {"poolMin": 1, "poolMax": 1}, "maxSandboxesPerPod": 2, "agentTemplate": {"spec": pod_spec()}}
        call("POST", f"{self.api}/sandboxpools", named("p", apiVersion="sandbox.fast.io/v1alpha1", kind="SandboxPool", spec=spec))

    def sandbox(self, name: str, **spec: Json) -> Json:
        spec = {"image": IMAGE, "command": ["sleep", "600"], "poolRef": "p"} | spec
        return named(name, apiVersion="sandbox.fast.io/v1alpha1", kind="Sandbox", spec=spec)

    def status(self, name: str, **expected: str) -> Json:
        def check() -> Json:
            status = call("GET", f"{self.api}/sandboxes/{name}").get("status", {})
            return expected.items() <= status.items() and status

        return until(check)

    def test_a_sandbox_takes_a_warm_pod_and_is_reset_lost_and_expired(self) -> None:
        self.cli("kubectl", "wait sandboxpool/p --for=jsonpath={.status.idleAgents}=1 --timeout=90s")
        (warm,) = call("GET", f"{self.core}/pods?labelSelector=fast-sandbox.io/pool=p")["items"]
        call("POST", f"{self.api}/sandboxes", self.sandbox("a", exposedPorts=[80]))
        first = self.status("a", phase="Running")
        self.assertEqual((first["assignedPod"], first["endpoints"]), (warm["metadata"]["name"], [f"{warm['status']['podIP']}:80"]))
        self.assertRegex(self.cli("kubectl", "get sandbox"), r"a +Running +p ")

        path, revision = f"{self.api}/sandboxes/a", "2020-01-01T00:00:00Z"
        call("PATCH", path, {"spec": {"resetRevision": revision}})
        second = self.status("a", phase="Running", acceptedResetRevision=revision)
        self.assertNotEqual(second["sandboxID"], first["sandboxID"])
        call("DELETE", f"{self.core}/pods/{second['assignedPod']}")
        self.status("a", phase="Lost")
        call("PATCH", path, {"spec": {"failurePolicy": "AutoRecreate"}})
        self.status("a", phase="Running")
        call("PATCH", path, {"spec": {"expireTime": revision}})
        self.assertNotIn("assignedPod", self.status("a", phase="Expired"))

    def test_value_from_needs_permission_and_a_full_pool_makes_sandboxes_wait(self) -> None:
        call("POST", f"{self.core}/secrets", named("s", stringData={"k": "v"}))
        envs = [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]
        tenant = self.grant("sandbox.fast.io", "sandboxes", "create")
        self.assertEqual(send("POST", f"{self.api}/sandboxes", self.sandbox("a", envs=envs), tenant).code, 403)
        call("POST", f"{self.api}/sandboxes", self.sandbox("a", envs=envs))
        for name in "bc":
            self.assertEqual(send("POST", f"{self.api}/sandboxes", self.sandbox(name), tenant).code, 201)
        self.assertEqual(self.cli("bossctl", f"exec {self.status('a', phase='Running')['assignedPod']} -- printenv A"), "v")
        self.assertIn("is full", self.status("c", phase="Pending")["conditions"][0]["message"])
        call("DELETE", f"{self.api}/sandboxes/a")
        self.status("c", phase="Running")


if __name__ == "__main__":
    unittest.main()
