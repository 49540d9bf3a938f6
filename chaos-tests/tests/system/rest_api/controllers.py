"""The objects and behaviour that Kubernetes controllers and charts rely on."""

import base64
import json
import time
import unittest
from collections.abc import Callable
from typing import Any

import urllib3
from kubernetes import client, config

config.load_kube_config()
SETTINGS = client.Configuration.get_default_copy()
POOL = urllib3.PoolManager(ca_certs=SETTINGS.ssl_ca_cert, cert_file=SETTINGS.cert_file, key_file=SETTINGS.key_file)
ADMIN = {auth["key"]: auth["value"] for auth in SETTINGS.auth_settings().values()}
NAMESPACE = f"test-{time.time_ns()}"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
REVIEWS = "/apis/authentication.k8s.io/v1/tokenreviews"
CONTAINER = {"name": "c", "image": "localhost/busybox"}
Json = dict[str, Any]


def send(method: str, path: str, body: object = None, token: str = "", media: str = "") -> tuple[int, Json]:
    media = media or ("merge-patch+json" if method == "PATCH" else "json")
    headers = ({"authorization": f"Bearer {token}"} if token else ADMIN) | {"content-type": f"application/{media}", "accept": "application/json"}
    if method == "GET":
        headers["accept"] = f"application/{media}"
    response = POOL.request(method, SETTINGS.host + path, body=None if body is None else json.dumps(body), headers=headers)
    return response.status, json.loads(response.data)


def call(method: str, path: str, body: object = None, token: str = "", media: str = "") -> Json:
    code, answer = send(method, path, body, token, media)
    assert code < 300, answer
    return answer


def create(path: str, name: str, **fields: object) -> Json:
    return call("POST", path, {"metadata": {"name": name}, **fields})


def wait(path: str, holds: Callable[[Json], object]) -> Json:
    deadline = time.monotonic() + 20
    while not holds(found := send("GET", path)[1]):
        assert time.monotonic() < deadline, found
        time.sleep(0.05)
    return found


def in_group(group: str, resource: str) -> str:
    return f"/apis/{group}/v1/namespaces/{NAMESPACE}/{resource}"


def names(path: str) -> list[str]:
    return [item["metadata"]["name"] for item in call("GET", path)["items"]]


def account(name: str, role: str, bindings: str = f"namespaces/{NAMESPACE}/rolebindings") -> str:
    """Creates a service account that is bound to a ClusterRole, and returns its token."""
    create(f"{CORE}/serviceaccounts", name)
    subject = {"kind": "ServiceAccount", "name": name, "namespace": NAMESPACE}
    create(f"{RBAC}/{bindings}", f"{NAMESPACE}:{name}", roleRef={"kind": "ClusterRole", "name": role}, subjects=[subject])
    return str(call("POST", f"{CORE}/serviceaccounts/{name}/token", {"spec": {}})["status"]["token"])


class StandardObjects(unittest.TestCase):
    def test_cluster_admin_allows_everything_in_the_scope_of_its_binding(self) -> None:
        token = account("owner", "cluster-admin")
        self.assertEqual([send("GET", f"{root}/secrets", token=token)[0] for root in (CORE, "/api/v1")], [200, 403])

    def test_confirming_a_binding_to_a_missing_role_needs_the_permission_to_bind_it(self) -> None:
        bindings, role = f"{RBAC}/namespaces/{NAMESPACE}/rolebindings", f"{NAMESPACE}-binder"
        create(f"{RBAC}/clusterroles", role, rules=[{"apiGroups": ["*"], "resources": ["rolebindings"], "verbs": ["patch"]}])
        create(bindings, "dangling", roleRef={"kind": "ClusterRole", "name": "missing"})
        patch = {"metadata": {"annotations": {"boss.dev/confirmed": "true"}}}
        self.assertEqual([send("PATCH", f"{bindings}/dangling", patch, token)[0] for token in (account("binder", role), "")], [403, 200])

    def test_kube_system_cannot_be_deleted(self) -> None:
        self.assertEqual(send("DELETE", "/api/v1/namespaces/kube-system")[0], 403)

    def test_the_ca_bundle_is_published_and_restored(self) -> None:
        path = f"{CORE}/configmaps/kube-root-ca.crt"
        for method, body in ("DELETE", None), ("PATCH", {"data": {"ca.crt": "other"}}), ("GET", None):
            wait(path, lambda found: "BEGIN CERTIFICATE" in str(found))
            call(method, path, body)

    def test_an_aggregated_rule_ends_with_its_source_even_after_an_edit(self) -> None:
        token, edit = account("editor", "edit"), f"{RBAC}/clusterroles/edit"
        rule = {"apiGroups": [""], "resources": ["secrets"], "resourceNames": [NAMESPACE], "verbs": ["get"]}
        metadata = {"name": NAMESPACE, "labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}
        call("POST", f"{RBAC}/clusterroles", {"metadata": metadata, "rules": [rule]})
        role = wait(edit, lambda role: rule in role["rules"])
        self.assertEqual(send("GET", f"{CORE}/secrets/{NAMESPACE}", token=token)[0], 404)
        call("PUT", edit, role | {"rules": role["rules"][::-1]})
        call("DELETE", f"{RBAC}/clusterroles/{NAMESPACE}")
        self.assertEqual(send("GET", f"{CORE}/secrets/{NAMESPACE}", token=token)[0], 403)

    def test_a_token_secret_needs_the_permission_and_its_deletion_revokes_the_token(self) -> None:
        for name, author in ("denied", account("author", "edit")), ("allowed", ""):
            metadata = {"name": name, "annotations": {"kubernetes.io/service-account.name": "ci"}}
            call("POST", f"{CORE}/secrets", {"metadata": metadata, "type": "kubernetes.io/service-account-token"}, author)
        call("PATCH", f"{CORE}/secrets/denied", {"metadata": {"labels": {"touched": "by-admin"}}})
        account("ci", "view")
        token = base64.b64decode(wait(f"{CORE}/secrets/allowed", lambda secret: "data" in secret)["data"]["token"]).decode()
        self.assertNotIn("data", call("GET", f"{CORE}/secrets/denied"))
        call("GET", f"{CORE}/endpoints", token=token)
        unpinned = call("PATCH", f"{CORE}/secrets/allowed", {"metadata": {"annotations": None}})
        self.assertIn("kubernetes.io/service-account.uid", unpinned["metadata"]["annotations"])
        call("DELETE", f"{CORE}/secrets/allowed")
        self.assertEqual(send("GET", f"{CORE}/endpoints", token=token)[0], 401)

    def test_only_an_auth_delegator_reviews_tokens_and_access(self) -> None:
        reviewer, token = account("reviewer", "system:auth-delegator", "clusterrolebindings"), account("user", "view")
        user = call("POST", REVIEWS, {"spec": {"token": token}}, reviewer)["status"]["user"]
        self.assertEqual(user["username"], f"system:serviceaccount:{NAMESPACE}:user")
        for spec in {"token": token[:-4]}, {"token": token, "audiences": ["vault"]}:
            self.assertNotIn("authenticated", call("POST", REVIEWS, {"spec": spec}, reviewer)["status"])
        self.assertEqual(send("POST", REVIEWS, {"spec": {"token": reviewer}}, token)[0], 403)
        path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        for verb in "get", "delete":
            review = {"spec": {"user": user["username"], "resourceAttributes": {"verb": verb, "resource": "pods", "namespace": NAMESPACE}}}
            self.assertEqual(call("POST", path, review, reviewer)["status"]["allowed"], verb == "get")
            self.assertEqual(send("POST", path, review, token)[0], 403)


class Semantics(unittest.TestCase):
    def test_a_released_lease_outlives_a_longer_one_of_the_boss_api(self) -> None:
        leases, role = in_group("coordination.k8s.io", "leases"), f"{NAMESPACE}-leader"
        create(f"{RBAC}/clusterroles", role, rules=[{"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["create", "update"]}])
        token = account("leader", role)
        for holder, seconds in ("a", 137), ("", 1):
            spec = {"holderIdentity": holder, "leaseDurationSeconds": seconds, "renewTime": "2026-01-01T00:00:00.123456Z"}
            call("PUT", f"{leases}/lock.example.com", {"metadata": {"name": "lock.example.com"}, "spec": spec}, token)
        create(in_group("boss.dev", "leases"), "own", spec={"holder": "a", "durationSeconds": 2})
        send("PATCH", f"{leases}/own", {"spec": {"holderIdentity": "b"}})
        wait(f"{leases}/own", lambda found: found.get("code") == 404)
        self.assertEqual(call("GET", f"{leases}/lock.example.com")["spec"], spec)

    def test_both_event_groups_show_the_same_events(self) -> None:
        events, now = in_group("events.k8s.io", "events"), "2026-01-01T00:00:00.123456Z"
        regarding = {"apiVersion": "example.com/v1", "kind": "Widget", "name": "w", "namespace": NAMESPACE}
        create(events, "w.186a", regarding=regarding, note="done", reason="Synced", type="Normal", eventTime=now, reportingController="a/b")
        call("PATCH", f"{events}/w.186a", {"series": {"count": 2, "lastObservedTime": now}}, media="strategic-merge-patch+json")
        core = call("GET", f"{CORE}/events/w.186a")
        self.assertEqual((core["involvedObject"], core["message"], core["series"]["count"]), (regarding, "done", 2))
        self.assertEqual(names(f"{events}?fieldSelector=regarding.name=w,reportingController=a/b"), ["w.186a"])

    def test_an_event_about_a_node_needs_a_cluster_wide_permission(self) -> None:
        event = {"metadata": {"name": "n.1"}, "involvedObject": {"kind": "Node", "name": "n"}}
        self.assertEqual([send("POST", f"{CORE}/events", event, token)[0] for token in (account("tenant", "admin"), "")], [422, 201])

    def test_an_apply_with_the_uid_of_a_deleted_object_conflicts(self) -> None:
        body = {"metadata": {"name": "gone", "uid": create(f"{CORE}/configmaps", "gone")["metadata"]["uid"]}}
        call("DELETE", f"{CORE}/configmaps/gone")
        self.assertEqual(send("PATCH", f"{CORE}/configmaps/gone?fieldManager=a", body, media="apply-patch+yaml")[0], 409)

    def test_pods_are_accepted_as_charts_spell_them(self) -> None:
        mounts = [{"name": "v", "mountPath": "data", "recursiveReadOnly": "Disabled"}]
        container = CONTAINER | {"securityContext": {"capabilities": {"drop": ["all"]}}, "volumeMounts": mounts}
        spec = {"containers": [container], "volumes": [{"name": "v", "emptyDir": None}], "imagePullSecrets": [{"name": ""}]}
        stored = create(f"{CORE}/pods?dryRun=All", "p", spec=spec)["spec"]
        self.assertEqual(stored["volumes"], [{"name": "v", "emptyDir": {}}])
        self.assertEqual(stored["containers"][0], stored["containers"][0] | container)

    def test_a_service_keeps_its_load_balancer_and_owns_its_endpoints(self) -> None:
        create(f"{CORE}/services", "s", spec={"type": "LoadBalancer", "selector": {"a": "b"}, "ports": [{"port": 80}]})
        balancer = {"ingress": [{"ip": "192.0.2.5", "ipMode": "VIP"}]}
        metadata = {"annotations": {"seen": "yes", "boss.dev/reserved": "no"}}
        patched = call("PATCH", f"{CORE}/services/s/status", {"metadata": metadata, "status": {"loadBalancer": balancer}})
        self.assertEqual(patched["metadata"]["annotations"], {"seen": "yes"})
        slices = in_group("discovery.k8s.io", "endpointslices?labelSelector=kubernetes.io/service-name=s")
        wait(slices, lambda found: found["items"])
        self.assertEqual(call("DELETE", f"{CORE}/services/s")["status"]["loadBalancer"], balancer)
        for path in slices, f"{CORE}/endpoints":
            wait(path, lambda found: not found["items"])

    def test_an_ingress_gets_the_default_class(self) -> None:
        classes = "/apis/networking.k8s.io/v1/ingressclasses"
        metadata = {"name": NAMESPACE, "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}
        call("POST", classes, {"metadata": metadata, "spec": {"controller": "example.com/ingress"}})
        self.addCleanup(call, "DELETE", f"{classes}/{NAMESPACE}")
        spec = {"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}}
        self.assertEqual(create(in_group("networking.k8s.io", "ingresses"), "i", spec=spec)["spec"]["ingressClassName"], NAMESPACE)


class DerivedValues(unittest.TestCase):
    def test_a_namespace_shows_and_matches_its_name_label_and_what_its_author_set(self) -> None:
        labels, query = {"kubernetes.io/metadata.name": NAMESPACE}, "/api/v1/namespaces?labelSelector=kubernetes.io/metadata.name"
        self.assertEqual(names(f"{query}={NAMESPACE}"), [NAMESPACE])
        self.assertNotIn(NAMESPACE, names(f"{query}!={NAMESPACE}"))
        self.assertEqual(call("GET", CORE)["metadata"]["labels"], labels)
        own = call("GET", f"/apis/boss.dev/v1/namespaces/{NAMESPACE}")["metadata"]["labels"]
        self.assertEqual(call("PATCH", CORE, {"metadata": {"labels": own}})["metadata"]["labels"], labels | own)

    def test_a_job_is_selected_by_the_labels_of_its_template_and_by_its_status(self) -> None:
        jobs = in_group("batch", "jobs")
        template = {"metadata": {"labels": {"app": "db"}}, "spec": {"restartPolicy": "Never", "containers": [CONTAINER]}}
        create(jobs, "j", spec={"suspend": True, "template": template})
        self.assertEqual([names(f"{jobs}?labelSelector=app=db&fieldSelector=status.successful={count},") for count in (0, 1)], [["j"], []])

    def test_a_pending_pod_is_selected_and_reported_in_the_terms_of_kubernetes(self) -> None:
        create(f"{CORE}/pods", "stuck", spec={"schedulerName": "mine", "nodeSelector": {"no": "where"}, "containers": [CONTAINER]})
        self.assertEqual(names(f"{CORE}/pods?fieldSelector=spec.schedulerName=mine,spec.hostNetwork=false"), ["stuck"])
        events = f"{CORE}/events?fieldSelector=reason=FailedScheduling"
        wait(events, lambda found: found["items"])
        table = call("GET", events, media="json;as=Table;g=meta.k8s.io;v=v1")
        self.assertEqual(table["rows"][0]["cells"][2:4], ["FailedScheduling", "pod/stuck"])

    def test_openapi_v2_defines_the_kinds(self) -> None:
        schemas = call("GET", "/openapi/v2")["definitions"].values()
        self.assertIn([{"group": "apps", "version": "v1", "kind": "Deployment"}], [it.get("x-kubernetes-group-version-kind") for it in schemas])

    def test_the_node_name_of_a_pod_or_template_selects_the_node(self) -> None:
        spec = {"nodeName": "far", "restartPolicy": "Never", "containers": [CONTAINER]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pinned"}, "spec": spec}
        apply = f"{CORE}/pods/pinned?fieldManager=test"
        pods = [call("PATCH", apply, pod, media="apply-patch+yaml") for _ in range(2)]
        create(in_group("batch", "jobs"), "pinned", spec={"template": {"spec": spec}})
        pods += wait(f"{CORE}/pods?labelSelector=job-name=pinned", lambda found: found["items"])["items"]
        self.assertEqual([pod["spec"]["nodeSelector"] for pod in pods], [{"kubernetes.io/hostname": "far"}] * 3)
        self.assertEqual(send("PATCH", f"{CORE}/pods/pinned", {"spec": {"nodeName": "near"}})[0], 422)


class LimitRanges(unittest.TestCase):
    def limit(self, **item: object) -> None:
        namespace = f"limits-{time.time_ns()}"
        self.core = f"/api/v1/namespaces/{namespace}"
        create("/api/v1/namespaces", namespace)
        send("POST", f"{self.core}/serviceaccounts", {"metadata": {"name": "default"}})
        stored = create(f"{self.core}/limitranges", "range", spec={"limits": [item]})["spec"]["limits"][0]
        self.assertEqual(stored | item, stored)

    def pod(self, resources: Json, /, **init: object) -> tuple[int, Json]:
        spec = {"containers": [CONTAINER | {"resources": resources}], "initContainers": [CONTAINER | {"name": "i"} | init] if init else []}
        return send("POST", f"{self.core}/pods?dryRun=All", {"metadata": {"name": "a"}, "spec": spec})

    def test_the_size_of_a_claim_is_bounded_also_when_it_grows(self) -> None:
        self.limit(type="PersistentVolumeClaim", min={"storage": "1Gi"}, max={"storage": "2Gi"})
        claims = f"{self.core}/persistentvolumeclaims"
        for size, is_valid in [("1023Mi", False), ("1Gi", True), ("2Gi", True), ("2049Mi", False)]:
            spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
            self.assertEqual(send("POST", claims, {"metadata": {"name": size.lower()}, "spec": spec})[0] == 201, is_valid, size)
        self.assertIn("maximum", send("PATCH", f"{claims}/1gi", {"spec": spec})[1]["message"])
        self.assertEqual(self.pod({})[0], 201)

    def test_a_ratio_bounds_the_limit_by_the_request(self) -> None:
        for scope in ("Container", "Pod"):
            self.limit(type=scope, maxLimitRequestRatio={"cpu": "1100m"})
            codes = [self.pod({"requests": {"cpu": "100m"}, "limits": limits})[0] for limits in ({"cpu": "110m"}, {"cpu": "111m"}, {})]
            self.assertEqual([code == 201 for code in codes], [True, False, False])

    def test_init_containers_get_the_defaults_and_bounds_of_every_resource(self) -> None:
        for name in ("cpu", "ephemeral-storage", "example.com/a"):
            self.limit(type="Container", max={name: "2"})
            self.assertEqual(self.pod({}, resources={})[1]["spec"]["initContainers"][0]["resources"]["limits"], {name: "2"})
            self.assertIn("maximum", self.pod({}, resources={"limits": {name: "3"}})[1]["message"])

    def test_a_pod_counts_its_sidecars_and_its_largest_init_container(self) -> None:
        self.limit(type="Pod", max={"cpu": "2"})
        for cpu, policy, is_valid in [("2", None, True), ("3", None, False), ("1", "Always", True), ("2", "Always", False)]:
            code, _ = self.pod({"limits": {"cpu": "1"}}, resources={"limits": {"cpu": cpu}}, restartPolicy=policy)
            self.assertEqual(code == 201, is_valid, (cpu, policy))


create("/api/v1/namespaces", NAMESPACE)
unittest.main(warnings="ignore")
