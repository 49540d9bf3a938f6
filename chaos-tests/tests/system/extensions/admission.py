"""Admission webhooks. The same tests pass against Boss and against kube-apiserver 1.34."""

import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from support import (
    DEFINITIONS,
    REGISTRATION,
    Case,
    Json,
    add,
    allow,
    call,
    certificate,
    definition,
    deny,
    deployment,
    encode,
    endpoint,
    named,
    pod_spec,
    send,
    until,
)

DENIED = 'admission webhook "a.example.com" denied the request'


class Admission(Case):
    def setUp(self) -> None:
        super().setUp()
        self.maps = f"{self.core}/configmaps"

    def test_a_review_describes_the_request(self) -> None:
        self.install("validating", self.webhook(allow, "secrets"))
        secrets = f"{self.core}/secrets"
        created = call("POST", secrets, {"metadata": {"generateName": "s-"}, "stringData": {"a": "1"}})
        name = created["metadata"]["name"]
        call("PATCH", f"{secrets}/{name}?dryRun=All", {"stringData": {"a": "2"}})
        call("DELETE", f"{secrets}/{name}")
        create, update, delete = self.seen
        kind = {"group": "", "version": "v1", "kind": "Secret"}
        resource = {"group": "", "version": "v1", "resource": "secrets"}
        expected = {"kind": kind, "requestKind": kind, "resource": resource, "requestResource": resource, "name": name}
        expected |= {"namespace": self.namespace, "operation": "CREATE", "dryRun": False, "oldObject": None}
        expected |= {"options": {"apiVersion": "meta.k8s.io/v1", "kind": "CreateOptions"}}
        self.assertEqual(create.pop("object")["metadata"]["uid"], created["metadata"]["uid"])
        self.assertIn("system:authenticated", create.pop("userInfo")["groups"])
        self.assertEqual(create, expected | {"uid": create["uid"]})
        self.assertEqual((update["operation"], update["dryRun"], update["oldObject"]), ("UPDATE", True, created))
        self.assertEqual(update["object"]["data"], {"a": encode("2")})
        self.assertEqual(update["object"]["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"])
        self.assertEqual((delete["operation"], delete["object"], delete["oldObject"]), ("DELETE", None, created))

    def test_mutations_run_in_order_and_are_reinvoked_once(self) -> None:
        def appending(letter: str, policy: str) -> Json:
            def answer(request: Json) -> Json:
                return add("/data/log", request["object"]["data"]["log"] + letter)

            return self.webhook(answer, name=f"{letter}.example.com", reinvocationPolicy=policy)

        self.install("mutating", appending("b", "IfNeeded"), appending("a", "Never"), appending("c", "IfNeeded"))
        self.install("validating", self.webhook(allow))
        self.assertEqual(call("POST", self.maps, named("m", data={"log": "-"}))["data"], {"log": "-bacbc"})
        self.assertEqual([seen["object"]["data"]["log"] for seen in self.seen], ["-", "-b", "-ba", "-bac", "-bacb", "-bacbc"])

    def test_a_mutated_object_gets_defaults_and_is_validated(self) -> None:
        sidecar = {"name": "side", "image": "side:1", "ports": [{"containerPort": 1}]}
        self.install("mutating", self.webhook(lambda _: add("/spec/containers/-", sidecar), "pods", "CREATE"))
        send("POST", f"{self.core}/serviceaccounts", named("default"))
        added = call("POST", f"{self.core}/pods?dryRun=All", named("p", spec=pod_spec()))["spec"]["containers"][1]
        self.assertEqual((added["imagePullPolicy"], added["ports"][0]["protocol"]), ("IfNotPresent", "TCP"))
        self.assertEqual(send("POST", f"{self.core}/pods", named("p", spec=pod_spec(name="side"))).code, 422)

    def test_a_denial_keeps_its_status_and_warnings_reach_the_caller(self) -> None:
        answers: list[Json] = []
        # A write is admitted again if a permission or a webhook changes before it is committed.
        self.install("validating", self.webhook(lambda _: answers[-1]))
        for status, expected in [
            (None, (400, "", f"{DENIED} without explanation")),
            ({"code": 200, "message": "é\n"}, (400, "", f"{DENIED}: é\n")),
            ({"code": 403, "reason": "Forbidden"}, (403, "Forbidden", f"{DENIED}: Forbidden")),
            ({"code": 422, "reason": "Invalid", "message": "m"}, (422, "Invalid", f"{DENIED}: m")),
        ]:
            answers.append({"allowed": False, "status": status})
            reply = send("POST", self.maps, named("m"))
            self.assertEqual((reply.code, reply.body.get("reason", ""), reply.body["message"]), expected)
        answers.append({"allowed": True, "warnings": ['say "hi"']})
        reply = send("POST", self.maps, named("m"))
        self.assertEqual((reply.code, reply.headers["Warning"]), (201, r'299 - "say \"hi\""'), reply.body)

    def test_the_failure_policy_decides_about_every_failed_call(self) -> None:
        failures = {
            "uid": endpoint(lambda _: {"allowed": True, "uid": "other"}),
            "type": endpoint(lambda _: {"allowed": "yes"}),
            "patch": endpoint(lambda _: {"allowed": True, "patch": encode("[]")}),
            "closed": endpoint(lambda request: request["missing"]),
            "ca": endpoint(allow) | {"caBundle": encode(certificate("IP:127.0.0.1")["tls.crt"])},
            "pem": endpoint(allow) | {"caBundle": encode("\n")},
            "name": {key: value.replace("127.0.0.1", "localhost") for key, value in endpoint(allow).items()},
            "service": {"service": {"namespace": self.namespace, "name": "none"}},
        }
        cases = {f"{name}.{policy.lower()}.test": (config, policy) for name, config in failures.items() for policy in ["Fail", "Ignore"]}
        webhooks = [
            self.webhook(allow, name=name, clientConfig=config, failurePolicy=policy, objectSelector={"matchLabels": {"case": name}})
            for name, (config, policy) in cases.items()
        ]
        self.install("mutating", *webhooks)
        for name, (_, policy) in cases.items():
            reply = send("POST", self.maps, {"metadata": {"name": name, "labels": {"case": name}}})
            self.assertEqual(reply.code, 500 if policy == "Fail" else 201, (name, reply.body))
            if policy == "Fail":
                self.assertIn(f'Internal error occurred: failed calling webhook "{name}"', reply.body["message"])

    def test_a_patch_that_does_not_apply_is_never_ignored(self) -> None:
        self.install("mutating", self.webhook(lambda _: add("/a/b/c", 1), failurePolicy="Ignore"))
        self.assertEqual(send("POST", self.maps, named("m")).code, 500)

    def test_a_silent_webhook_delays_only_what_it_matches(self) -> None:
        released = threading.Event()
        self.addCleanup(released.set)
        self.install("validating", self.webhook(lambda _: {"allowed": released.wait()}, timeoutSeconds=1))
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(send, "POST", self.maps, named("m"))
            until(lambda: self.seen)
            call("POST", f"{self.core}/secrets", named("s"))
            self.assertEqual(waiting.result().code, 500)

    def test_validating_webhooks_run_in_parallel(self) -> None:
        barrier = threading.Barrier(3)
        self.install("validating", *[self.webhook(lambda _: allow(barrier.wait()), name=f"{name}.example.com") for name in "abc"])
        call("POST", self.maps, named("m"))
        self.assertEqual(len(self.seen), 3)

    def test_a_webhook_that_denies_everything_can_be_removed(self) -> None:
        path = self.install("validating", self.webhook(deny, "*/*"))
        self.assertEqual(send("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", named("c", value=1)).code, 400)
        call("DELETE", path)
        until(lambda: send("POST", self.maps, named("m")).code == 201)

    def test_selectors_and_conditions_see_the_old_and_the_new_object(self) -> None:
        conditions = [{"name": "a", "expression": "oldObject != null"}, {"name": "b", "expression": "object.data.a == '1'"}]
        self.install("validating", self.webhook(deny, objectSelector={"matchLabels": {"x": "y"}}, matchConditions=conditions))
        call("POST", self.maps, {"metadata": {"name": "m", "labels": {"x": "y"}}})
        unlabel = {"metadata": {"labels": None}}
        patches = [unlabel, unlabel | {"data": {"a": "1"}}, unlabel | {"data": {"a": "2"}}, {"data": {"a": "1"}}]
        self.assertEqual([send("PATCH", f"{self.maps}/m", patch).code for patch in patches], [403, 400, 200, 200])

    def test_subresources_are_matched_by_name(self) -> None:
        send("POST", f"{self.core}/serviceaccounts", named("default"))
        call("POST", f"{self.core}/pods", named("p", spec=pod_spec()))
        call("POST", f"{self.apps}/deployments", deployment("d", 0))
        scale = self.webhook(lambda _: add("/spec/replicas", 2), "*/scale")
        self.install("mutating", scale, self.webhook(lambda _: add("/status/message", "b"), "pods/status", name="b.example.com"))
        self.install("validating", self.webhook(deny, "pods deployments pods/eviction"))
        self.assertEqual(call("PATCH", f"{self.apps}/deployments/d/scale?dryRun=All", {"spec": {"replicas": 9}})["spec"], {"replicas": 2})
        self.assertEqual(call("PATCH", f"{self.core}/pods/p/status?dryRun=All", {"status": {"message": "a"}})["status"]["message"], "b")
        self.assertEqual(send("POST", f"{self.core}/pods/p/eviction", named("p", apiVersion="policy/v1", kind="Eviction")).code, 400)
        seen = [(seen["operation"], seen["kind"]["kind"], seen["subResource"]) for seen in self.seen if "subResource" in seen]
        self.assertEqual(seen, [("UPDATE", "Scale", "scale"), ("UPDATE", "Pod", "status"), ("CREATE", "Eviction", "eviction")])

    def test_each_object_of_a_collection_is_reviewed(self) -> None:
        names = [f"m{index:02}" for index in range(70)]
        for name in names:
            call("POST", self.maps, {"metadata": {"name": name, "labels": {"a": "b"}}})
        self.install("validating", self.webhook(allow))
        call("DELETE", f"{self.maps}?labelSelector=a")
        self.assertEqual(sorted(seen["oldObject"]["metadata"]["name"] for seen in self.seen), names)

    def test_a_custom_object_is_reviewed_in_the_version_of_the_rule(self) -> None:
        group = f"{self.namespace}.example.com"
        self.create_temporary(DEFINITIONS, definition(group, "v1", "v2"))
        widgets = f"/apis/{group}/v2/namespaces/{self.namespace}/widgets"
        until(lambda: send("GET", widgets).code == 200)
        rules = [{"apiGroups": [group], "apiVersions": ["v1"], "resources": ["widgets"], "operations": ["CREATE"]}]
        self.install("mutating", self.webhook(lambda _: add("/spec", {"size": 3, "unknown": 1}), rules=rules))
        self.install("validating", self.webhook(allow, "widgets/*"))
        created = call("POST", widgets, named("w", apiVersion=f"{group}/v2", kind="Widget", spec={}))
        self.assertEqual((created["apiVersion"], created["spec"]), (f"{group}/v2", {"size": 3, "color": "red"}))
        call("PATCH", f"{widgets}/w/status", {"status": {"size": 1}})
        call("PATCH", f"{widgets}/w/scale", {"spec": {"replicas": 4}})
        mutating, validating, status, scale = self.seen
        self.assertEqual((mutating["object"]["apiVersion"], mutating["object"]["spec"]), (f"{group}/v1", {"color": "red"}))
        self.assertEqual(validating["resource"], {"group": group, "version": "v2", "resource": "widgets"})
        self.assertEqual(validating["object"]["spec"]["size"], 3)
        self.assertEqual((status["subResource"], status["object"]["status"]), ("status", {"size": 1}))
        self.assertEqual((scale["subResource"], scale["object"]["spec"]), ("scale", {"replicas": 4}))

    def test_a_configuration_gets_defaults_and_each_invalid_field_is_named(self) -> None:
        path = f"{REGISTRATION}/mutatingwebhookconfigurations?dryRun=All"
        valid = self.webhook(allow)
        defaults: Json = {"failurePolicy": "Fail", "matchPolicy": "Equivalent", "objectSelector": {}, "reinvocationPolicy": "Never"}
        defaults |= {"timeoutSeconds": 10, "rules": [valid["rules"][0] | {"scope": "*"}]}
        self.assertEqual(call("POST", path, named("c", webhooks=[valid]))["webhooks"], [valid | defaults])
        service = {"namespace": "a", "name": "b"}
        for field, value, suffix in [
            ("name", "short.name", ""),
            ("sideEffects", None, ""),
            ("failurePolicy", "Maybe", ""),
            ("timeoutSeconds", 31, ""),
            ("timeoutSeconds", 0, ""),
            ("admissionReviewVersions", ["v9"], ""),
            ("clientConfig", {}, ""),
            ("clientConfig", {"url": "http://127.0.0.1"}, ".url"),
            ("clientConfig", {"url": "https://user@127.0.0.1"}, ".url"),
            ("clientConfig", {"service": service | {"path": "/a/../b"}}, ".service.path"),
            ("clientConfig", {"service": service | {"port": 0}}, ".service.port"),
            ("rules", [valid["rules"][0] | {"operations": ["GET"]}], "[0].operations[0]"),
            ("matchConditions", [{"name": "a", "expression": "1 +"}], "[0].expression"),
        ]:
            reply = send("POST", path, named("c", webhooks=[valid | {field: value}]))
            self.assertEqual(reply.code, 422, (field, reply.body))
            self.assertEqual(reply.body["details"]["causes"][0]["field"], f"webhooks[0].{field}{suffix}")


if __name__ == "__main__":
    unittest.main()
