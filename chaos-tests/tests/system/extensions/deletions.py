"""Every way to delete a pod passes the policies and webhooks on deletion. Needs a node."""

import unittest

from support import Case, Json, call, deny, named, pod_spec, send, until

PROTECTED = {"protected": "true"}


class Deletions(Case):
    def create(self, name: str, is_protected: bool, metadata: Json = None, **spec: Json) -> None:
        labels = PROTECTED if is_protected else {}
        call("POST", f"{self.core}/pods", {"metadata": {"name": name, "labels": labels} | (metadata or {}), "spec": pod_spec() | spec})

    def wait_until_running(self, name: str) -> None:
        until(lambda: call("GET", f"{self.core}/pods/{name}")["status"].get("phase") == "Running")

    def wait_until_gone(self, name: str) -> None:
        until(lambda: send("GET", f"{self.core}/pods/{name}").code == 404)

    def assert_kept(self, name: str) -> None:
        """Waits until a controller has tried to delete the pod."""

        def is_refused() -> bool:
            pod = call("GET", f"{self.core}/pods/{name}")
            self.assertNotIn("deletionTimestamp", pod["metadata"])
            return "FailedDelete" in [condition.get("reason") for condition in pod["status"].get("conditions", [])]

        until(is_refused)

    def protect(self) -> str:
        return self.install("validating", self.webhook(deny, "pods", "DELETE", objectSelector={"matchLabels": PROTECTED}))

    def test_owners_ttls_taints_and_evictions_spare_a_protected_pod(self) -> None:
        guard = self.protect()
        owner = call("POST", f"{self.core}/configmaps", named("owner"))["metadata"]
        reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["uid"]}
        for suffix, is_protected in [("kept", True), ("free", False)]:
            self.create(f"owned-{suffix}", is_protected, {"ownerReferences": [reference]})
            finishes = pod_spec(command=["true"]) | {"restartPolicy": "Never", "ttlSecondsAfterFinished": 0}
            self.create(f"finished-{suffix}", is_protected, **finishes)
            self.create(f"tainted-{suffix}", is_protected, tolerations=[{"key": "leave", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}])
            self.wait_until_running(f"tainted-{suffix}")
        eviction = named("tainted-kept", apiVersion="policy/v1", kind="Eviction")
        self.assertIn("denied the request", str(send("POST", f"{self.core}/pods/tainted-kept/eviction", eviction).body))

        call("DELETE", f"{self.core}/configmaps/owner")
        for way in ["owned", "finished"]:
            self.wait_until_gone(f"{way}-free")
            self.assert_kept(f"{way}-kept")
        node = f"/api/v1/nodes/{call('GET', '/api/v1/nodes')['items'][0]['metadata']['name']}"
        self.addCleanup(call, "PATCH", node, {"spec": {"taints": None}})
        call("PATCH", node, {"spec": {"taints": [{"key": "leave", "effect": "NoExecute"}]}})
        self.wait_until_gone("tainted-free")
        self.assert_kept("tainted-kept")

        call("DELETE", guard)
        for way in ["owned", "finished", "tainted"]:
            self.wait_until_gone(f"{way}-kept")

    def test_preemption_chooses_other_victims_than_a_protected_pod(self) -> None:
        self.protect()
        cpu = call("GET", "/api/v1/nodes")["items"][0]["status"]["allocatable"]["cpu"]
        millis = int(cpu[:-1]) if cpu.endswith("m") else int(cpu) * 1000
        large = pod_spec(resources={"requests": {"cpu": f"{millis * 2 // 5}m"}})
        urgent = large | {"priorityClassName": self.namespace}
        self.create_temporary("/apis/scheduling.k8s.io/v1/priorityclasses", named(self.namespace, value=1000))
        # The scheduler prefers the later one as a victim.
        for name, is_protected in [("a", False), ("b", True)]:
            self.create(name, is_protected, **large)
            self.wait_until_running(name)
        self.create("first", False, **urgent)
        self.wait_until_running("first")
        self.create("second", False, **urgent)
        self.assert_kept("b")
        call("PATCH", f"{self.core}/pods/b", {"metadata": {"labels": {"protected": None}}})
        self.wait_until_running("second")
        self.wait_until_gone("b")

    def test_a_namespace_waits_for_a_pod_that_an_admission_policy_protects(self) -> None:
        match = {"kinds": ["Pod"], "operations": ["delete"], "objectSelector": "protected=true"}
        spec = {"match": match, "validations": [{"expression": "false", "message": "kept"}]}
        policy = named(self.namespace, apiVersion="boss.dev/v1", kind="AdmissionPolicy", spec=spec)
        guard = self.create_temporary("/apis/boss.dev/v1/admissionpolicies", policy)
        self.create("free", False)
        self.create("kept", True)
        self.create("expires", True, expiry={"afterSeconds": 1})
        until(lambda: "FailedLifetimeAction" in str(call("GET", f"{self.core}/pods/expires")))
        call("DELETE", self.core)
        self.wait_until_gone("free")
        self.assert_kept("kept")
        until(lambda: "pods/kept (held by a policy" in str(call("GET", self.core)))
        call("DELETE", guard)
        until(lambda: send("GET", self.core).code == 404)


unittest.main()
