"""ValidatingAdmissionPolicies. The same tests pass against Boss and against kube-apiserver 1.34."""

import unittest
import uuid

from support import (
    DEFINITIONS,
    REGISTRATION,
    Case,
    Json,
    Reply,
    call,
    definition,
    deployment,
    named,
    send,
    until,
)

POLICIES = f"{REGISTRATION}/validatingadmissionpolicies"
BINDINGS = f"{REGISTRATION}/validatingadmissionpolicybindings"
MAPS = {"apiVersion": "v1", "kind": "ConfigMap"}


def rule(resources: str, operations: str = "CREATE UPDATE", **fields: Json) -> Json:
    return {"apiGroups": ["*"], "apiVersions": ["*"], "resources": resources.split(), "operations": operations.split()} | fields


def check(expression: str, **fields: str) -> Json:
    return {"expression": expression} | fields


def problem(reply: Reply) -> str | None:
    """Returns a policy's message, or None if the request was admitted."""
    return None if reply.code < 300 else str(reply.body["message"]).split(" denied request: ")[-1]


class Policies(Case):
    def bind(self, *validations: Json, match: Json = None, binding: Json = None, **fields: Json) -> str:
        name = f"p{uuid.uuid4().hex[:8]}"
        constraints = {"resourceRules": [rule("deployments")]} | (match or {})
        constraints["namespaceSelector"] = {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}}
        self.create_temporary(POLICIES, named(name, spec={"matchConstraints": constraints, "validations": validations} | fields))
        self.create_temporary(BINDINGS, named(name, spec={"policyName": name, "validationActions": ["Deny"]} | (binding or {})))
        return name

    def settle(self) -> None:
        """Waits until all policies so far are in effect: kube-apiserver caches them."""
        name = f"m{uuid.uuid4().hex[:8]}"
        self.bind(check("false"), match={"resourceRules": [rule("configmaps", resourceNames=[name])]})
        until(lambda: problem(send("POST", f"{self.core}/configmaps?dryRun=All", named(name))))

    def deploy(self, replicas: int, name: str = "web", **labels: str) -> Reply:
        body = deployment(name, replicas) | {"metadata": {"name": name, "labels": labels}}
        return send("POST", f"{self.apps}/deployments?dryRun=All", body)

    def test_a_denial_has_the_message_and_the_reason_of_its_validation(self) -> None:
        name = self.bind(
            check(" object.spec.replicas != 1 "),
            check("variables.twice != 4", messageExpression="'twice is ' + string(variables.twice)", reason="Forbidden"),
            check("variables.count != 3", messageExpression="'a' + object.no", message="three", reason="RequestEntityTooLarge"),
            check("variables.count != 4 || object.spec.no == 1"),
            check("variables.count != 5 || variables.broken == 1"),
            check("variables.broken == 1 || variables.containers.all(c, c.image.startsWith('localhost/'))"),
            check("namespaceObject.metadata.name == request.namespace && oldObject == null && request.dryRun"),
            check("variables.team.orValue('none') == 'none' && variables.size.isLessThan(quantity('1Gi'))"),
            variables=[
                check("object.spec.replicas", name="count"),
                check("variables.count * 2", name="twice"),
                check("object.no", name="broken"),
                check("object.spec.template.spec.containers", name="containers"),
                check("object.metadata.?labels[?'team']", name="team"),
                check("quantity('1Mi')", name="size"),
            ],
        )
        self.settle()
        self.assertIsNone(problem(self.deploy(0)))
        error = "resulted in error:"
        variable = 'composited variable "broken" fails to evaluate:'
        for replicas, code, reason, text in [
            (1, 422, "Invalid", "failed expression: object.spec.replicas != 1"),
            (2, 403, "Forbidden", "twice is 4"),
            (3, 413, "RequestEntityTooLarge", "three"),
            (4, 422, "Invalid", f"expression 'variables.count != 4 || object.spec.no == 1' {error} no such key: no"),
            (5, 422, "Invalid", f"expression 'variables.count != 5 || variables.broken == 1' {error} {variable} no such key: no"),
        ]:
            cause = f"ValidatingAdmissionPolicy '{name}' with binding '{name}' denied request: {text}"
            status = self.deploy(replicas).body
            self.assertEqual(status["message"], f'deployments.apps "web" is forbidden: {cause}')
            self.assertEqual((status["code"], status["reason"]), (code, reason))
            self.assertEqual(status["details"], {"name": "web", "group": "apps", "kind": "deployments", "causes": [{"message": cause}]})

    def test_warnings_audits_and_ignored_errors_admit_the_request(self) -> None:
        name = self.bind(check("false", message="careful"), binding={"validationActions": ["Warn", "Audit"]})
        annotation = {"key": "count", "valueExpression": "string(object.spec.replicas)"}
        self.bind(check("false"), binding={"validationActions": ["Audit"]}, auditAnnotations=[annotation])
        self.bind(check("object.no == 1"), failurePolicy="Ignore")
        self.settle()
        reply = self.deploy(1)
        warning = f"Validation failed for ValidatingAdmissionPolicy '{name}' with binding '{name}': careful"
        self.assertEqual((reply.code, reply.headers.get_all("Warning")), (201, [f'299 - "{warning}"']))

    def test_exclusions_selectors_and_conditions_narrow_a_policy(self) -> None:
        conditions = [check("object.spec.replicas == 1 || object.no == 1", name="a"), check("object.spec.replicas != 2", name="b")]
        self.bind(
            check("false", message="matched"),
            match={"excludeResourceRules": [rule("*", resourceNames=["exempt"])]},
            binding={"matchResources": {"objectSelector": {"matchLabels": {"team": "a"}}}},
            matchConditions=conditions,
        )
        self.settle()
        replies = [self.deploy(1, team="a"), self.deploy(1, team="b"), self.deploy(1, "exempt", team="a"), self.deploy(2, team="a")]
        self.assertEqual([problem(reply) for reply in replies], ["matched", None, None, None])
        self.assertIn("resulted in error: no such key: no", str(problem(self.deploy(3, team="a"))))

    def test_each_selected_parameter_must_admit_the_request(self) -> None:
        for limit in "35":
            call("POST", f"{self.core}/configmaps", {"metadata": {"name": f"max{limit}", "labels": {"a": "b"}}, "data": {"max": limit}})
        validation = check("object.spec.replicas <= int(params.data.max)", messageExpression="'over ' + params.metadata.name")
        references: dict[str, Json] = {
            "named": {"name": "max5", "namespace": self.namespace},
            "selected": {"selector": {"matchLabels": {"a": "b"}}},
            "missing": {"name": "none"},
            "optional": {"name": "none", "parameterNotFoundAction": "Allow"},
        }
        for name, reference in references.items():
            match = {"resourceRules": [rule("deployments", resourceNames=[name])]}
            self.bind(validation, match=match, paramKind=MAPS, binding={"paramRef": {"parameterNotFoundAction": "Deny"} | reference})
        self.settle()
        missing = "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
        self.assertEqual([problem(self.deploy(4, name)) for name in references], [None, "over max3", missing, None])
        call("PATCH", f"{self.core}/configmaps/max5", {"data": {"max": "1"}})
        until(lambda: problem(self.deploy(4, "named")) == "over max5")

    def test_custom_objects_are_validated_in_the_version_of_the_rule(self) -> None:
        group = f"{self.namespace}.example.com"
        self.create_temporary(DEFINITIONS, definition(group, "v1", "v2"))
        widgets = f"/apis/{group}/v2/namespaces/{self.namespace}/widgets"
        until(lambda: group in str(call("GET", "/apis")))
        call("POST", widgets, named("w", apiVersion=f"{group}/v2", kind="Widget", spec={"size": 2}))
        grows = check("object.spec.size >= oldObject.spec.size", messageExpression="object.apiVersion + ' ' + object.spec.color")
        self.bind(grows, match={"resourceRules": [rule("widgets", apiVersions=["v1"])]})
        self.bind(check("false"), match={"resourceRules": [rule("widgets", apiVersions=["v1"])], "matchPolicy": "Exact"})
        self.bind(check("object.spec.replicas < 9", message="scale"), match={"resourceRules": [rule("widgets/scale")]})
        self.bind(check("object.status.size < 9", message="status"), match={"resourceRules": [rule("widgets/status")]})
        self.bind(check("object != null", message="delete"), match={"resourceRules": [rule("widgets", "DELETE")]})
        self.settle()
        self.assertEqual(problem(send("PATCH", f"{widgets}/w", {"spec": {"size": 1}})), f"{group}/v1 red")
        self.assertIsNone(problem(send("PATCH", f"{widgets}/w", {"spec": {"size": 3}})))
        self.assertEqual(problem(send("PATCH", f"{widgets}/w/scale", {"spec": {"replicas": 9}})), "scale")
        self.assertEqual(problem(send("PATCH", f"{widgets}/w/status", {"status": {"size": 9}})), "status")
        self.assertEqual(problem(send("DELETE", f"{widgets}/w")), "delete")

    def test_the_pods_of_controllers_are_validated(self) -> None:
        self.bind(check("false", message="no pods"), match={"resourceRules": [rule("pods")]})
        self.settle()
        call("POST", f"{self.apps}/deployments", deployment("web", 1))
        until(lambda: "denied request: no pods" in str(call("GET", f"{self.core}/events")))
        self.assertEqual(call("GET", f"{self.core}/pods")["items"], [])

    def test_an_author_must_be_allowed_to_read_the_parameters(self) -> None:
        headers = self.grant("", "pods", "get")
        rbac = "/apis/rbac.authorization.k8s.io/v1"
        rules = [{"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["create"]}]
        subjects = call("GET", f"{rbac}/namespaces/{self.namespace}/rolebindings")["items"][0]["subjects"]
        role = {"kind": "ClusterRole", "name": self.namespace}
        self.create_temporary(f"{rbac}/clusterroles", named(self.namespace, rules=rules))
        self.create_temporary(f"{rbac}/clusterrolebindings", named(self.namespace, roleRef=role, subjects=subjects))
        policy = {"matchConstraints": {"resourceRules": [rule("pods")]}, "validations": [check("true")]}
        binding = {"policyName": "later", "validationActions": ["Deny"]}

        def create(path: str, spec: Json) -> int:
            return send("POST", f"{path}?dryRun=All", named("a", spec=spec), headers).code

        until(lambda: create(POLICIES, policy) == create(BINDINGS, binding) == 201)
        self.assertIn(create(POLICIES, policy | {"paramKind": MAPS}), (403, 422))
        self.assertIn(create(BINDINGS, binding | {"paramRef": {"name": "a", "parameterNotFoundAction": "Deny"}}), (403, 422))

    def test_an_invalid_policy_or_binding_is_refused_with_its_field(self) -> None:
        valid: dict[str, Json] = {
            POLICIES: {"matchConstraints": {"resourceRules": [rule("pods")]}, "validations": [check("true")]},
            BINDINGS: {"policyName": "a", "validationActions": ["Deny"]},
        }
        for path, field, value, suffix in [
            (POLICIES, "validations", [], ""),
            (POLICIES, "validations", [check("")], "[0].expression"),
            (POLICIES, "validations", [check("1")], "[0].expression"),
            (POLICIES, "validations", [check("params.a == 1")], "[0].expression"),
            (POLICIES, "validations", [check("variables.a == 1")], "[0].expression"),
            (POLICIES, "validations", [check("true", messageExpression="1")], "[0].messageExpression"),
            (POLICIES, "validations", [check("true", message="a\nb")], "[0].message"),
            (POLICIES, "validations", [check("true", reason="Gone")], "[0].reason"),
            (POLICIES, "variables", [check("1", name="a-b")], "[0].name"),
            (POLICIES, "variables", [check("variables.b", name="a"), check("1", name="b")], "[0].expression"),
            (POLICIES, "matchConstraints", None, ""),
            (POLICIES, "matchConstraints", {"resourceRules": [rule("pods", "GET")]}, ".resourceRules[0].operations[0]"),
            (POLICIES, "failurePolicy", "Maybe", ""),
            (POLICIES, "paramKind", {"apiVersion": "v1"}, ".kind"),
            (BINDINGS, "policyName", "", ""),
            (BINDINGS, "validationActions", [], ""),
            (BINDINGS, "validationActions", ["Deny", "Warn"], ""),
            (BINDINGS, "validationActions", ["Drop"], "[0]"),
            (BINDINGS, "paramRef", {"name": "a"}, ".parameterNotFoundAction"),
        ]:
            reply = send("POST", f"{path}?dryRun=All", named("a", spec=valid[path] | {field: value}))
            self.assertEqual(reply.code, 422, (value, reply.body))
            self.assertEqual(reply.body["details"]["causes"][0]["field"], f"spec.{field}{suffix}")


if __name__ == "__main__":
    unittest.main()
