"""Compares the responses for custom resources with those of kube-apiserver 1.34, which custom_api.jsonl holds.

To record them again, run this against kube-apiserver with RECORD=1. Of an error, only the code, reason and fields count.
"""

import json
import os
import unittest
from pathlib import Path
from typing import Any

from gadgets import GadgetCase, gadget_definition, wait_until_served
from support import (
    CREDENTIAL,
    DEFINITIONS,
    Json,
    call,
    connect,
    endpoint,
    named,
    send,
    until,
)

FILE = Path(__file__).with_suffix(".jsonl")
IS_RECORDING = "RECORD" in os.environ
RESPONSES: dict[str, Json] = {} if IS_RECORDING else dict(map(json.loads, FILE.read_text().splitlines()))
VOLATILE = {"continue", "creationTimestamp", "deletionTimestamp", "lastTransitionTime", "resourceVersion", "time", "uid"}
OMITTED = VOLATILE | {"description", "storageVersionHash", "openAPIV3Schema"}
JSON_PATCH = {"Content-Type": "application/json-patch+json"}
APPLY = {"Content-Type": "application/apply-patch+yaml"}


def stable(value: Json, omitted: set[str]) -> Json:
    if isinstance(value, list):
        return [stable(item, omitted) for item in value]
    if not isinstance(value, dict):
        return value
    if value.get("status") == "Failure":
        causes = value.get("details", {}).get("causes", [])
        return [value.get("reason"), sorted({cause.get("field", "") for cause in causes} - {"<nil>"})]
    if "managedFields" in value:
        value = value | {"managedFields": sorted(value["managedFields"], key=lambda entry: entry["manager"])}
    return {name: stable(inner, omitted) for name, inner in value.items() if name not in omitted}


def double_in_v2(request: Json) -> Json:
    for item in request["objects"]:
        item["apiVersion"] = request["desiredAPIVersion"]
        item["spec"]["size"] = int(item["spec"]["size"] * (2 if item["apiVersion"].endswith("/v2") else 0.5))
    return {"convertedObjects": request["objects"], "result": {"status": "Success"}}


class Api(GadgetCase):
    count = 0
    omitted = OMITTED | {"managedFields"}

    def compare(self, label: str, value: Json) -> None:
        self.count += 1
        entry = [f"{self._testMethodName.split('_')[1]} {self.count} {label}", stable(value, self.omitted)]
        name, value = json.loads(json.dumps(entry).replace(self.namespace, "own"))
        if IS_RECORDING:
            RESPONSES[name] = value
        with self.subTest(name):
            self.assertEqual(value, RESPONSES[name])

    def check(self, method: str, path: str, body: Json = None, headers: dict[str, str] | None = None) -> Json:
        reply = send(method, path, body, headers)
        self.compare(method, [reply.code, len(reply.headers.get_all("Warning", [])), reply.body])
        return reply.body

    def apply(self, manager: str, **spec: Json) -> None:
        self.check("PATCH", f"{self.a}?fieldManager={manager}", self.gadget(**spec), APPLY)

    def edit_definition(self, changes: dict[str, Json]) -> int:
        patch = [{"op": "add", "path": f"/spec/{path}", "value": value} for path, value in changes.items()]
        return send("PATCH", self.definition, patch, JSON_PATCH).code

    def test_discovery_lists_the_served_versions(self) -> None:
        for path in ("", "/v1", "/v1alpha1"):
            wait_until_served(f"/apis/{self.group}{path}")
            self.check("GET", f"/apis/{self.group}{path}")
        self.check("GET", self.definition)

    def test_creates_are_pruned_defaulted_and_validated(self) -> None:
        self.check("POST", self.gadgets, self.gadget(size=1, typo=1, free={"a": [None, 2**62, 0.1]}) | {"status": {"size": 1}})
        self.check("POST", self.gadgets, self.gadget())
        self.check("POST", self.gadgets, self.gadget("with.dots", color=None, ports=[{"name": "web"}]))
        self.check("POST", f"{self.gadgets}?fieldValidation=Strict", self.gadget("b", typo=1))
        self.check("POST", f"{self.gadgets}?dryRun=All", self.gadget("b"))
        self.check("GET", f"{self.gadgets}/b")
        spec: Any
        for spec in ({"size": 11}, {"size": -1}, {"color": "green"}, {"serial": 1}, {"tags": ["a", "a"]}, {"ports": [{}]}):
            self.check("POST", self.gadgets, self.gadget("b", **spec))
        for body in (self.gadget("B"), self.gadget("b", "v2"), self.gadget("b", metadata={"namespace": "other"})):
            self.check("POST", self.gadgets, body)

    def test_updates_keep_the_status_and_count_generations(self) -> None:
        created = self.create(size=1, serial="x")
        self.check("PATCH", f"{self.a}/status", {"spec": {"size": 9}, "status": {"size": 1, "selector": "a=b"}})
        self.check("PUT", self.a, created)
        self.check("PUT", self.a, self.gadget())
        self.check("PATCH", self.a, {"metadata": {"labels": {"a": "b"}}, "status": None})
        self.check("PATCH", self.a, {"spec": {"serial": "y"}})
        self.check("PATCH", self.a, {}, {"Content-Type": "application/strategic-merge-patch+json"})
        current = self.check("PATCH", self.a, [{"op": "replace", "path": "/spec/size", "value": 2}], JSON_PATCH)
        self.assertEqual(call("PUT", self.a, current), current)
        scale = self.check("GET", f"{self.a}/scale")
        self.check("PUT", f"{self.a}/scale", scale | {"spec": {}})
        self.check("PATCH", f"{self.a}/scale", {"spec": {"replicas": 11}})
        self.check("PATCH", f"{self.path('v1alpha1')}/a", {"status": {"size": 5}})
        call("PATCH", self.a, {"metadata": {"finalizers": ["example.com/hold"]}, "spec": {"free": 1.0}})
        self.check("PATCH", self.a, {"spec": {"free": 1}})
        self.check("DELETE", self.a)
        call("PATCH", self.a, {"metadata": {"finalizers": None}})
        self.create()
        self.check("DELETE", self.a)

    def test_apply_merges_by_the_keys_of_the_schema(self) -> None:
        self.omitted = OMITTED
        self.apply("one", size=1, tags=["a"], env=[{"name": "a"}], ports=[{"name": "web", "port": 80}], selector={"a": "b"})
        self.apply("two", size=1, tags=["b"], ports=[{"name": "dns", "port": 80}], metadata={"labels": {"a": "b"}})
        for spec in ({"size": 2}, {"env": [{"name": "b"}]}, {"selector": {"c": "d"}}, {"ports": [{"name": "web", "port": 81}]}):
            self.apply("three", **spec)
        self.apply("three&force=true", env=[{"name": "b"}])
        self.check("PATCH", f"{self.a}?fieldManager=editor", {"spec": {"color": "blue", "free": {"a": 1}}})
        self.check("PATCH", f"{self.a}/status?fieldManager=operator", self.gadget(size=7) | {"status": {"size": 1}}, APPLY)
        self.apply("one", serial="x")
        before = call("GET", self.a)
        self.apply("one", serial="x")
        self.assertEqual(call("GET", self.a), before)
        self.check("PATCH", f"{self.a}/scale?fieldManager=scaler", {"spec": {"replicas": 3}})
        self.apply("two", tags=["c"])

    def test_lists_select_paginate_and_print(self) -> None:
        self.create(size=1, ports=[{"name": "web", "port": 80}])
        self.create("b", color="blue", metadata={"labels": {"a": "b"}})
        for query in ("spec.color=blue", "spec.size!=1", "spec.size=", "spec.serial=x", "&labelSelector=a", "&limit=1"):
            self.check("GET", f"{self.gadgets}?fieldSelector={query}")
        for shape in ("Table", "PartialObjectMetadataList"):
            self.check("GET", self.gadgets, None, {"Accept": f"application/json;as={shape};g=meta.k8s.io;v=v1"})
        call("DELETE", f"{self.gadgets}?fieldSelector=spec.color=blue")
        self.check("GET", f"/apis/{self.group}/v2/gadgets")

    def test_watches_follow_a_field_selector_in_another_version(self) -> None:
        version = self.create("b")["metadata"]["resourceVersion"]
        self.create()
        call("PATCH", self.a, {"spec": {"size": 2}})
        call("PATCH", self.a, {"spec": {"color": "blue"}})
        connection = connect()
        self.addCleanup(connection.close)
        connection.request("GET", f"{self.path('v2')}?watch=1&resourceVersion={version}&fieldSelector=spec.color=red", None, CREDENTIAL)
        response = connection.getresponse()
        for _ in range(3):
            self.compare("event", json.loads(response.readline()))

    def test_schema_changes_apply_to_stored_objects(self) -> None:
        self.create(size=9)
        fields = "versions/0/schema/openAPIV3Schema/properties/spec/properties"
        self.edit_definition({f"{fields}/size/maximum": 5, f"{fields}/new": {"type": "string", "default": "x"}})
        until(lambda: "new" in call("GET", self.a)["spec"])
        self.check("PATCH", self.a, {"metadata": {"labels": {"a": "b"}}})
        self.check("PATCH", self.a, {"spec": {"color": "blue"}})
        self.check("PATCH", self.a, {"spec": {"size": 8}})

    def test_conversion_uses_the_webhook_in_both_directions(self) -> None:
        self.create(size=1)
        webhook = {"clientConfig": endpoint(double_in_v2), "conversionReviewVersions": ["v1"]}
        self.edit_definition({"conversion": {"strategy": "Webhook", "webhook": webhook}})
        v2 = self.path("v2")
        until(lambda: call("GET", f"{v2}/a")["spec"]["size"] == 2)
        self.check("POST", v2, self.gadget("b", "v2", size=8))
        self.check("PATCH", f"{v2}/a", {"spec": {"size": 6}})
        self.check("PATCH", f"{v2}/a/status", {"status": {"size": 1}})
        self.check("GET", self.gadgets)
        self.edit_definition({"versions/0/storage": False, "versions/1/storage": True})
        self.compare("stored versions", call("GET", self.definition)["status"]["storedVersions"])
        self.check("PATCH", self.a, {"metadata": {"labels": {"a": "b"}}})
        self.check("GET", v2)
        self.check("PATCH", self.definition, [{"op": "remove", "path": "/spec/versions/0"}], JSON_PATCH)

    def test_invalid_definitions_are_rejected(self) -> None:
        root = "versions/0/schema/openAPIV3Schema"
        costly: dict[str, Any] = {"type": "array", "items": {"type": "string"}}
        costly["x-kubernetes-validations"] = [{"rule": "self.all(a, self.all(b, self.all(c, a + b != c)))"}]
        changes = {
            f"{root}/properties/valid": {"type": "string"},
            "scope": "Cluster",
            "names/kind": "Other",
            "names/shortNames": ["A"],
            "preserveUnknownFields": True,
            "conversion": {"strategy": "Webhook"},
            "versions": [],
            "versions/1/storage": True,
            "versions/1/name": "v1",
            "versions/1/schema": {},
            "versions/0/selectableFields/0/jsonPath": ".spec.ports",
            "versions/0/additionalPrinterColumns/0/type": "list",
            "versions/0/subresources/scale/specReplicasPath": ".metadata.name",
            f"{root}/properties/untyped": {},
            f"{root}/properties/costly": costly,
            f"{root}/properties/mistyped": {"type": "string", "default": 1},
        }
        for path, value in changes.items():
            self.compare(path, self.edit_definition({path: value}))
        for body in (gadget_definition("nodot"), gadget_definition("a.k8s.io"), gadget_definition("a.test") | named("b.a.test")):
            self.check("POST", DEFINITIONS, body)


def tearDownModule() -> None:
    if IS_RECORDING:
        FILE.write_text("".join(json.dumps(entry, separators=(",", ":")) + "\n" for entry in RESPONSES.items()))


unittest.main()
