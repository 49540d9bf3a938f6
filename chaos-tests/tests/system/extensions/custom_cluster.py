"""Custom resources together with controllers, roles, quotas and the command-line clients."""

import json
import tempfile
import unittest
from pathlib import Path
from typing import Any

from gadgets import GadgetCase, gadget_definition, schemaless
from support import DEFINITIONS, Json, call, endpoint, named, send, until


def is_gone(path: str) -> bool:
    return send("GET", path).code == 404


def owned_by(owner: Json) -> Json:
    reference = {name: owner[name] for name in ("apiVersion", "kind")} | {name: owner["metadata"][name] for name in ("name", "uid")}
    return {"ownerReferences": [reference | {"controller": True, "blockOwnerDeletion": True}]}


class Cluster(GadgetCase):
    def file(self, *objects: Json) -> Path:
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "objects.json")
        path.write_text("".join(map(json.dumps, objects)))
        return path

    def test_deleting_a_definition_counts_its_objects_and_waits_for_their_finalizers(self) -> None:
        self.create(metadata={"finalizers": ["example.com/hold"]})
        metadata = {"name": "child"} | owned_by(self.create("b"))
        child = call("POST", f"{self.core}/configmaps", {"metadata": metadata})
        self.assertEqual(child["metadata"]["ownerReferences"], metadata["ownerReferences"])
        for query in ("?dryRun=All", ""):
            self.assertIn("also deletes its 2 objects", send("DELETE", self.definition + query).headers["Warning"])
        until(lambda: is_gone(f"{self.core}/configmaps/child"))
        self.assertEqual(send("POST", self.gadgets, self.gadget("c")).code, 403)
        call("PATCH", self.a, {"metadata": {"finalizers": None}})
        until(lambda: is_gone(self.definition))
        self.assertTrue(is_gone(self.gadgets))

        call("POST", DEFINITIONS, schemaless(self.group, "Gadget", "Cluster"))
        call("POST", f"/apis/{self.group}/v1/gadgets", self.gadget())
        self.assertEqual(self.cli("bossctl", f"get {self.resource} -o name"), f"{self.resource}/a")

    def test_deleting_a_namespace_deletes_its_custom_objects(self) -> None:
        self.create()
        call("DELETE", self.core)
        until(lambda: is_gone(self.core))
        self.assertEqual(call("GET", f"/apis/{self.group}/v1/gadgets")["items"], [])

    def test_a_custom_kind_can_have_the_name_of_a_built_in_one(self) -> None:
        self.create_temporary(DEFINITIONS, schemaless(self.group, "Secret"))
        secrets = f"/apis/{self.group}/v1/namespaces/{self.namespace}/secrets"
        self.assertEqual(send("GET", secrets, None, self.grant("", "secrets", "list")).code, 403)
        self.assertEqual(send("GET", f"{self.core}/secrets", None, self.grant(self.group, "secrets", "list")).code, 403)
        self.create(metadata=owned_by(call("POST", secrets, named("owner"))))
        call("DELETE", f"{secrets}/owner?propagationPolicy=Foreground")
        until(lambda: is_gone(f"{secrets}/owner"))
        self.assertTrue(is_gone(self.a))

    def test_roles_match_the_group_and_the_subresource(self) -> None:
        self.create(size=1)
        for group, resource, codes in [
            (self.group, "gadgets", [200, 403]),
            (self.group, "gadgets/status", [403, 200]),
            (self.group, "*", [200, 200]),
            ("*", "gadgets", [200, 403]),
            ("other.test", "gadgets", [403, 403]),
            ("apps", "*", [403, 403]),
        ]:
            user = self.grant(group, resource, "patch")
            replies = [send("PATCH", path, named("a"), user) for path in (self.a, f"{self.a}/status")]
            self.assertEqual([reply.code for reply in replies], codes, (group, resource))
        role = named("more", rules=[{"apiGroups": [self.group], "resources": ["gadgets"], "verbs": ["get"]}])
        roles = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{self.namespace}/roles"
        self.assertEqual(send("POST", roles, role, self.grant("rbac.authorization.k8s.io", "roles", "create")).code, 403)

    def test_a_quota_counts_custom_objects(self) -> None:
        hard = {f"count/{self.resource}": "1", "count/later.example.com": "0"}
        call("POST", f"{self.core}/resourcequotas", named("few", spec={"hard": hard}))
        self.create()
        self.assertIn("exceeded quota", send("POST", self.gadgets, self.gadget("b")).body["message"])
        self.assertEqual(call("GET", f"{self.core}/resourcequotas/few")["status"]["used"], hard)

    def test_a_failing_conversion_webhook_affects_only_other_versions(self) -> None:
        self.create()
        failing = endpoint(lambda _: {"result": {"status": "Failure", "message": "broken"}})
        webhook = {"clientConfig": failing, "conversionReviewVersions": ["v1"]}
        call("PATCH", self.definition, {"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}})
        for reply in (send("GET", self.path("v2")), send("POST", self.path("v2"), self.gadget("b", "v2"))):
            self.assertEqual((reply.code, reply.body["message"][-6:]), (500, "broken"))
        self.assertEqual(len(call("GET", self.gadgets)["items"]), 1)
        call("DELETE", self.definition)
        until(lambda: is_gone(self.definition))

    def test_kubectl_validates_a_list_against_the_protobuf_form_of_openapi_v2(self) -> None:
        def create(*items: Json, fails: bool = False) -> str:
            return self.cli("kubectl", f"create --dry-run=server -f {self.file({'apiVersion': 'v1', 'kind': 'List', 'items': items})}", fails)

        container = {"name": "a", "image": "a", "resources": {"limits": {"cpu": 1, "example.com/a": 1}}}
        pod = named("a", apiVersion="v1", kind="Pod", spec={"containers": [container]}, status={"resize": "InProgress"})
        create(pod, self.gadget(size=1))
        errors = create(pod | {"typo": 1}, self.gadget(typo=1), fails=True)
        self.assertIn('ValidationError(Pod): unknown field "typo"', errors)
        self.assertIn("ValidationError(Gadget.spec)", errors)

    def test_kubectl_explains_applies_and_scales(self) -> None:
        self.assertIn("The number of parts.", self.cli("kubectl", f"explain gadgets.spec.size --api-version {self.group}/v1"))
        self.assertIn(f"test.{self.namespace}.v1.Gadget", call("GET", "/openapi/v2")["definitions"])
        self.assertIn("spec.typo", self.cli("kubectl", f"apply -f {self.file(self.gadget(typo=1))}", fails=True))
        spec: Any
        for options, spec in [("", {"size": 1}), ("", {"size": 2, "tags": ["a"]}), ("--server-side", {"size": 3})]:
            self.cli("kubectl", f"apply {options} -f {self.file(self.gadget(**spec))}")
            self.assertEqual(call("GET", self.a)["spec"], spec | {"color": "red"})
        self.cli("kubectl", f"scale {self.resource} a --replicas 4")
        self.assertEqual(self.cli("kubectl", f"get {self.resource}").split(), ["NAME", "SIZE", "a", "4"])

    def test_bossctl_applies_a_definition_with_its_objects_and_reads_the_past(self) -> None:
        self.group = f"cli.{self.group}"
        name = f"gd.{self.group}"
        file = self.file(gadget_definition(self.group), self.gadget(size=1))
        for effect in ("created", "unchanged"):
            self.assertEqual(self.cli("bossctl", f"apply -f {file}").count(effect), 2)
        before = self.cli("bossctl", f"get {name} a -o jsonpath={{.metadata.resourceVersion}}")
        self.cli("bossctl", f"scale {name} a --replicas 2")
        self.cli("bossctl", f"label {name} a tier=web")
        self.assertEqual(self.cli("bossctl", f"get {name} -l tier=web").split(), ["NAME", "SIZE", "a", "2"])
        self.assertEqual(self.cli("bossctl", f"get {name} --at {before} --no-headers").split(), ["a", "1"])
        self.assertIn("ambiguous", self.cli("bossctl", "get gadgets", fails=True))
        self.assertIn("not supported", self.cli("bossctl", f"delete {name} --field-selector spec.typo!=1", fails=True))
        self.assertEqual(self.cli("bossctl", f"delete -f {file}").count("deleted"), 2)


class Limits(GadgetCase):
    def test_schemas_past_the_limits_are_rejected(self) -> None:
        deep: Json = {"type": "string"}
        for _ in range(60):
            deep = {"type": "array", "items": deep}
        wide = {"type": "object", "properties": {f"{index:x}": {"type": "string"} for index in range(50_001)}}
        for schema, code in [(deep, 422), (wide, 422), ({"type": "string", "description": "x" * 2_000_000}, 413)]:
            body = schemaless(self.group, "Large")
            body["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = {"spec": schema}
            self.assertEqual(send("POST", DEFINITIONS, body).code, code)


unittest.main()
