"""Runs Traefik in a pod. The argument is the path of its static binary on the node."""

import sys
import unittest
from contextlib import closing

from gadgets import schemaless
from support import (
    CREDENTIAL,
    DEFINITIONS,
    Case,
    call,
    connect,
    deployment,
    named,
    pod_spec,
    send,
    until,
)

PROGRAM = sys.argv.pop()


class Traefik(Case):
    def test_traefik_in_a_pod_routes_by_its_custom_resources(self) -> None:
        kinds = "IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP TLSOption TLSStore TraefikService"
        for kind in [*kinds.split(), "ServersTransport", "ServersTransportTCP"]:
            # The definitions of Traefik's chart stay if they are installed.
            self.assertIn(send("POST", DEFINITIONS, schemaless("traefik.io", kind, version="v1alpha1")).code, (201, 409))
        self.start_traefik()
        server = pod_spec(command=["python3", "-m", "http.server", "-d", "/etc"])
        call("POST", f"{self.apps}/deployments", deployment("web", 1, server))
        call("POST", f"{self.core}/services", named("web", spec={"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8000}]}))

        api = f"/apis/traefik.io/v1alpha1/namespaces/{self.namespace}"
        route = {"kind": "Rule", "match": "PathPrefix(`/shop`)", "middlewares": [{"name": "path"}], "services": [{"name": "web", "port": 80}]}
        call("POST", f"{api}/middlewares", named("path", spec={"replacePath": {"path": "/hosts"}}))
        call("POST", f"{api}/ingressroutes", named("shop", spec={"routes": [route]}))
        until(lambda: "localhost" in self.fetch())
        call("PATCH", f"{api}/middlewares/path", {"spec": {"replacePath": {"path": "/resolv.conf"}}})
        until(lambda: "nameserver" in self.fetch())
        call("DELETE", f"{api}/ingressroutes/shop")
        until(lambda: "404 page not found" in self.fetch())

    def start_traefik(self) -> None:
        call("PATCH", self.core, {"metadata": {"labels": {"boss.dev/enforce": "privileged"}}})
        call("POST", f"{self.core}/serviceaccounts", named("traefik"))
        reads = {"": "services secrets configmaps nodes", "discovery.k8s.io": "endpointslices", "traefik.io": "*"}
        rules = [{"apiGroups": [group], "resources": names.split(), "verbs": ["get", "list", "watch"]} for group, names in reads.items()]
        subject = {"kind": "ServiceAccount", "name": "traefik", "namespace": self.namespace}
        rbac = "/apis/rbac.authorization.k8s.io/v1"
        self.create_temporary(f"{rbac}/clusterroles", named("traefik", rules=rules))
        role = {"kind": "ClusterRole", "name": "traefik"}
        self.create_temporary(f"{rbac}/clusterrolebindings", named("traefik", roleRef=role, subjects=[subject]))
        command = ["/traefik", "--providers.kubernetescrd", "--entrypoints.web.address=:8000", "--global.checknewversion=false"]
        spec = pod_spec(command=command, volumeMounts=[{"name": "program", "mountPath": "/traefik", "readOnly": True}])
        spec |= {"serviceAccountName": "traefik", "volumes": [{"name": "program", "hostPath": {"path": PROGRAM}}]}
        call("POST", f"{self.core}/pods", named("traefik", spec=spec))

    def fetch(self) -> str:
        with closing(connect()) as connection:
            connection.request("GET", f"{self.core}/pods/traefik:8000/proxy/shop", None, CREDENTIAL)
            return connection.getresponse().read().decode()


unittest.main()
