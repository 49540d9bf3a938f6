"""Installs widget_operator.py (`install`), or takes one Widget through its life (any other name)."""

import sys
from pathlib import Path

from support import (
    DEFINITIONS,
    REGISTRATION,
    Json,
    call,
    certificate,
    definition,
    deployment,
    named,
    pod_spec,
    send,
    until,
)

CORE = "/api/v1/namespaces/default"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
WIDGETS = "/apis/example.com/v1/namespaces/default/widgets"
PERMISSIONS = [
    ("", "configmaps events", "create"),
    ("", "namespaces", "list watch"),
    ("apiextensions.k8s.io", "customresourcedefinitions", "list watch"),
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations validatingwebhookconfigurations", "create patch"),
    ("example.com", "widgets widgets/status widgets/finalizers", "list watch patch update"),
]


def install() -> None:
    call("POST", DEFINITIONS, definition("example.com", "v1"))
    call("POST", f"{CORE}/serviceaccounts", named("operator"))
    rules = [{"apiGroups": [group], "resources": resources.split(), "verbs": verbs.split()} for group, resources, verbs in PERMISSIONS]
    call("POST", f"{RBAC}/clusterroles", named("operator", rules=rules))
    subjects = [{"kind": "ServiceAccount", "namespace": "default", "name": "operator"}]
    call("POST", f"{RBAC}/clusterrolebindings", named("operator", roleRef={"kind": "ClusterRole", "name": "operator"}, subjects=subjects))
    files = certificate("DNS:operator.default.svc") | {"main.py": Path(__file__).with_name("widget_operator.py").read_text()}
    call("POST", f"{CORE}/secrets", named("operator", stringData=files))
    command = ["python3", "-m", "kopf", "run", "--all-namespaces", "--standalone", "/app/main.py"]
    spec = pod_spec(image="localhost/kopf:latest", command=command, volumeMounts=[{"name": "app", "mountPath": "/app"}])
    spec |= {"serviceAccountName": "operator", "volumes": [{"name": "app", "secret": {"secretName": "operator"}}]}
    call("POST", "/apis/apps/v1/namespaces/default/deployments", deployment("operator", 1, spec))
    call("POST", f"{CORE}/services", named("operator", spec={"selector": {"app": "operator"}, "ports": [{"port": 443, "targetPort": 9443}]}))
    paths = [f"{REGISTRATION}/{phase}webhookconfigurations/widgets.example.com" for phase in ["mutating", "validating"]]
    until(lambda: all("'widgets'" in str(send("GET", path).body.get("webhooks")) for path in paths))


def exercise(name: str) -> None:
    def widget(size: int) -> Json:
        return named(name, apiVersion="example.com/v1", kind="Widget", spec={"size": size})

    # Until the node has reconnected the call may fail, but the Widget must never be admitted.
    until(lambda: "too large" in send("POST", WIDGETS, widget(11)).body["message"])
    assert call("POST", WIDGETS, widget(1))["spec"]["color"] == "blue"
    until(lambda: call("GET", f"{WIDGETS}/{name}").get("status", {}).get("build") == "done")
    assert call("GET", f"{CORE}/configmaps/{name}")["data"] == {"color": "blue"}
    assert call("DELETE", f"{WIDGETS}/{name}")["metadata"]["finalizers"]
    until(lambda: send("GET", f"{CORE}/configmaps/{name}").code == 404)
    (pod,) = call("GET", f"{CORE}/pods?labelSelector=app=operator")["items"]
    assert pod["status"]["containerStatuses"][0]["restartCount"] == 0


if __name__ == "__main__":
    if sys.argv[1] == "install":
        install()
    else:
        exercise(sys.argv[1])
