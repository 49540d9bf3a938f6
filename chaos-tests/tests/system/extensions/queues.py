"""The requests of a job queue such as Kueue. `Requests` passes against kube-apiserver 1.34 too; `Nodes` needs a Boss node."""

import unittest

from support import Case, Json, add, call, named, pod_spec, send, until

GATES = [{"name": "example.com/quota"}, {"name": "example.com/topology"}]
DONGLE = "example.com/dongle"
TOLERATION = {"key": "spot", "operator": "Exists"}


def affinity(*keys: str) -> Json:
    terms = [{"matchExpressions": [{"key": key, "operator": "Exists"} for key in keys]}]
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}


def dongles(count: Json) -> Json:
    return pod_spec(resources={"limits": {DONGLE: count}})


def condition(path: str, name: str) -> Json:
    conditions = call("GET", path)["status"].get("conditions", [])
    return next((found for found in conditions if found["type"] == name), {})


class QueueCase(Case):
    def setUp(self) -> None:
        super().setUp()
        self.pods = f"{self.core}/pods"
        self.jobs = f"/apis/batch/v1/namespaces/{self.namespace}/jobs"
        until(lambda: send("GET", f"{self.core}/serviceaccounts/default").code == 200)

    def job(self, name: str, **fields: Json) -> str:
        call("POST", self.jobs, named(name, spec={"template": {"spec": pod_spec() | {"restartPolicy": "Never"}}} | fields))
        return f"{self.jobs}/{name}"

    def pods_of(self, job: str) -> list[Json]:
        pods = call("GET", f"{self.pods}?labelSelector=job-name={job}")["items"]
        return [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]


class Requests(QueueCase):
    def test_a_gated_pod_can_only_narrow_its_choice_of_nodes(self) -> None:
        self.install("mutating", self.webhook(lambda _: add("/spec/schedulingGates", GATES), "pods", "CREATE"))
        call("POST", self.pods, named("p", spec=pod_spec() | {"nodeSelector": {"a": "1"}, "affinity": affinity("x")}))
        pod = f"{self.pods}/p"
        self.assertEqual(condition(pod, "PodScheduled")["reason"], "SchedulingGated")
        self.assertIn("SchedulingGated", self.cli("kubectl", "get pods"))
        strategic = {"Content-Type": "application/strategic-merge-patch+json"}
        for patch, code in [
            ({"schedulingGates": [{"name": "new"}]}, 422),
            ({"nodeSelector": {"a": "2"}}, 422),
            ({"affinity": affinity("y")}, 422),
            ({"containers": [{"name": "main", "resources": {"requests": {"cpu": "9"}}}]}, 422),
            ({"containers": [{"name": "main", "image": "localhost/other"}]}, 200),
            ({"affinity": affinity("x", "y")}, 200),
            ({"schedulingGates": [GATES[0] | {"$patch": "delete"}]}, 200),
        ]:
            reply = send("PATCH", pod, {"spec": patch}, strategic)
            self.assertEqual(reply.code, code, (patch, reply.body))
        spec = call("GET", pod)["spec"]
        self.assertEqual(spec["schedulingGates"], GATES[1:])
        tolerations = [*spec.get("tolerations", []), TOLERATION]
        call("PATCH", pod, {"spec": {"schedulingGates": None, "nodeSelector": {"b": "2"}, "tolerations": tolerations}})
        until(lambda: condition(pod, "PodScheduled")["reason"] == "Unschedulable")
        self.assertEqual(send("PATCH", pod, {"spec": {"schedulingGates": GATES}}).code, 422)

    def test_an_applied_condition_joins_those_of_the_pod(self) -> None:
        uid = call("POST", self.pods, named("p", spec=pod_spec() | {"schedulingGates": GATES}))["metadata"]["uid"]
        target = {"type": "TerminationTarget", "status": "True", "reason": "Evicted", "lastTransitionTime": "2026-01-01T00:00:00Z"}
        body = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "uid": uid}, "status": {"conditions": [target]}}
        reply = send("PATCH", f"{self.pods}/p/status?fieldManager=queue&force=true", body, {"Content-Type": "application/apply-patch+yaml"})
        self.assertEqual(reply.code, 200, reply.body)
        self.assertEqual({found["type"] for found in reply.body["status"]["conditions"]}, {"PodScheduled", "TerminationTarget"})

    def test_a_suspended_job_is_admitted_evicted_and_restored(self) -> None:
        job = self.job("j", suspend=True)
        original = call("GET", job)["spec"]["template"]
        directives = {"nodeSelector": {"flavor": "spot"}, "tolerations": [TOLERATION], "schedulingGates": GATES, "affinity": affinity("x")}
        template = {"metadata": {"labels": {"set": "main"}, "annotations": {"workload": "w"}}, "spec": directives}
        self.assertEqual(send("PATCH", job, {"spec": {"template": {"spec": {"hostname": "other"}}}}).code, 422)
        call("PATCH", job, {"spec": {"suspend": False, "template": template}})
        [pod] = until(lambda: self.pods_of("j"))
        self.assertEqual((pod["spec"]["nodeSelector"], pod["spec"]["schedulingGates"]), ({"flavor": "spot"}, GATES))
        restore = {"spec": {"template": {"metadata": {"labels": {"set": None}, "annotations": None}, "spec": dict.fromkeys(directives)}}}
        self.assertEqual(send("PATCH", job, restore).code, 422)
        call("PATCH", job, {"spec": {"suspend": True}})
        until(lambda: not self.pods_of("j") and condition(job, "Suspended").get("status") == "True")
        call("PATCH", f"{job}/status", {"status": {"startTime": None}})
        self.assertEqual(call("PATCH", job, restore)["spec"]["template"], original)

    def test_a_queue_needs_no_permission_on_the_secrets_of_its_pods(self) -> None:
        spec = pod_spec(envFrom=[{"secretRef": {"name": "s"}}]) | {"restartPolicy": "Never", "schedulingGates": GATES}
        job = self.job("j", suspend=True, template={"spec": spec})
        may_patch_jobs = self.grant("batch", "jobs", "get patch")
        may_patch_pods = self.grant("", "pods", "get patch")
        patch = {"spec": {"schedulingGates": None, "nodeSelector": {"flavor": "spot"}}}
        call("POST", self.pods, named("p", spec=spec))
        until(lambda: send("GET", f"{self.pods}/p", None, may_patch_pods).code == 200)
        self.assertEqual(send("PATCH", job, {"spec": {"template": patch}}, may_patch_jobs).code, 200)
        self.assertEqual(send("PATCH", f"{self.pods}/p", patch, may_patch_pods).code, 200)

    def test_an_indexed_job_scales_with_its_completions(self) -> None:
        def indexes() -> list[str]:
            return sorted(pod["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"] for pod in self.pods_of("j"))

        job = self.job("j", completionMode="Indexed", completions=4, parallelism=4)
        until(lambda: indexes() == list("0123"))
        self.assertEqual(send("PATCH", job, {"spec": {"completions": 2}}).code, 422)
        call("PATCH", job, {"spec": {"completions": 2, "parallelism": 2}})
        until(lambda: indexes() == list("01"))
        self.assertNotIn("failed", call("GET", job)["status"])

    def test_a_job_of_another_controller_gets_no_pods_but_expires(self) -> None:
        job = self.job("theirs", managedBy="example.com/queue", ttlSecondsAfterFinished=0)
        ours = self.job("ours", managedBy="kubernetes.io/job-controller")
        until(lambda: call("GET", ours)["status"].get("active"))
        self.assertEqual((self.pods_of("theirs"), call("GET", job)["status"].get("startTime")), ([], None))
        self.assertEqual(send("PATCH", job, {"spec": {"managedBy": None}}).code, 422)
        time = "2020-01-01T00:00:00Z"
        done = {"status": "True", "lastProbeTime": time, "lastTransitionTime": time}
        conditions = [done | {"type": name} for name in ("SuccessCriteriaMet", "Complete")]
        status = {"startTime": time, "completionTime": time, "succeeded": 1, "uncountedTerminatedPods": {}, "conditions": conditions}
        call("PATCH", f"{job}/status?fieldValidation=Strict", {"status": status})
        until(lambda: send("GET", job).code == 404)

    def test_a_quota_counts_extended_resources(self) -> None:
        quota = f"{self.core}/resourcequotas/q"
        call("POST", f"{self.core}/resourcequotas", named("q", spec={"hard": {f"requests.{DONGLE}": "3"}}))
        until(lambda: call("GET", quota)["status"].get("used"))
        pod = call("POST", self.pods, named("a", spec=dongles(2)))
        self.assertEqual(pod["spec"]["containers"][0]["resources"], {"limits": {DONGLE: "2"}, "requests": {DONGLE: "2"}})
        self.assertEqual(call("GET", quota)["status"]["used"], {f"requests.{DONGLE}": "2"})
        self.assertEqual(send("POST", self.pods, named("b", spec=dongles(2))).code, 403)
        call("DELETE", f"{self.pods}/a")
        until(lambda: send("POST", self.pods, named("b", spec=dongles(3))).code == 201)

    def test_an_extended_resource_is_a_whole_number_that_equals_its_limit(self) -> None:
        for resources, code in [
            ({"limits": {DONGLE: "1k"}, "requests": {DONGLE: "1000"}}, 201),
            ({"limits": {DONGLE: "500m"}}, 422),
            ({"limits": {DONGLE: "-1"}}, 422),
            ({"limits": {"dongle": "1"}}, 422),
            ({"requests": {DONGLE: "1"}}, 422),
            ({"limits": {DONGLE: "2"}, "requests": {DONGLE: "1"}}, 422),
        ]:
            reply = send("POST", f"{self.pods}?dryRun=All", named("p", spec=pod_spec(resources=resources)))
            self.assertEqual(reply.code, code, (resources, reply.body))


class Nodes(QueueCase):
    def test_a_queue_cannot_change_the_image_of_a_pod_with_secrets(self) -> None:
        call("POST", self.pods, named("p", spec=pod_spec(envFrom=[{"secretRef": {"name": "s"}}]) | {"schedulingGates": GATES}))
        headers = self.grant("", "pods", "get patch") | {"Content-Type": "application/strategic-merge-patch+json"}
        reply = send("PATCH", f"{self.pods}/p", {"spec": {"containers": [{"name": "main", "image": "localhost/other"}]}}, headers)
        self.assertIn("the pod references", reply.body["message"])

    def test_pods_wait_for_their_gates_and_for_extended_resources(self) -> None:
        def waits_for_dongles(name: str) -> bool:
            return f"insufficient {DONGLE}" in condition(f"{self.pods}/{name}", "PodScheduled").get("message", "")

        def is_running(name: str) -> bool:
            return bool(call("GET", f"{self.pods}/{name}")["status"]["phase"] == "Running")

        def advertise(**operation: str) -> Json:
            patch = [operation | {"path": "/status/capacity/example.com~1dongle"}]
            return send("PATCH", f"{node}/status", patch, {"Content-Type": "application/json-patch+json"}).body["status"]

        node = f"/api/v1/nodes/{call('GET', '/api/v1/nodes')['items'][0]['metadata']['name']}"
        call("POST", self.pods, named("gated", spec=pod_spec() | {"schedulingGates": GATES}))
        call("POST", self.pods, named("a", spec=dongles(2)))
        until(lambda: waits_for_dongles("a"))
        self.assertEqual(advertise(op="add", value="3")["allocatable"][DONGLE], "3")
        until(lambda: is_running("a"))
        # The agent corrects this field with its next report.
        call("PATCH", f"{node}/status", {"status": {"nodeInfo": {"kernelVersion": "stale"}}})
        until(lambda: call("GET", node)["status"]["nodeInfo"]["kernelVersion"] != "stale")
        info = call("GET", node)["status"]["nodeInfo"]
        self.assertEqual(info["operatingSystem"], "linux")
        self.assertNotIn(info["osImage"], ["", "linux"])
        call("POST", self.pods, named("b", spec=dongles(2)))
        until(lambda: waits_for_dongles("b"))
        call("DELETE", f"{self.pods}/a")
        until(lambda: is_running("b"))
        self.assertNotIn(DONGLE, advertise(op="remove")["allocatable"])
        self.assertIn("has no node: it has the scheduling gates example.com/quota", self.cli("bossctl", "why gated"))
        call("PATCH", f"{self.pods}/gated", {"spec": {"schedulingGates": None}})
        until(lambda: is_running("gated"))


if __name__ == "__main__":
    unittest.main()
