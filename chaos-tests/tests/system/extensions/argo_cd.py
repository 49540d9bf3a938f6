"""Runs Argo CD's controller and repository server. The argument is the directory of `argocd` and `redis-server`."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from gadgets import schemaless
from support import DEFINITIONS, Case, Json, call, named, send, until

PROGRAMS = Path(sys.argv.pop())


class ArgoCd(Case):
    def test_an_application_with_server_side_apply_is_synced_updated_healed_and_pruned(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        manifests = Path(__file__).with_suffix(".yaml").read_text()
        revision = self.commit(manifests)
        self.start()
        self.wait_until_synced(revision)

        manifests = manifests.replace("value: first}, {name: OLD, value: old", "value: second").replace("kind: Secret", "kind: ConfigMap")
        revision = self.commit(manifests.replace("stringData", "data"))
        self.wait_until_synced(revision)
        web = f"{self.apps}/deployments/web"
        self.assertEqual(call("GET", web)["spec"]["template"]["spec"]["containers"][0]["env"], [{"name": "MODE", "value": "second"}])
        self.assertEqual(send("GET", f"{self.core}/secrets/web").code, 404)

        call("PATCH", web, {"spec": {"replicas": 2}})
        until(lambda: call("GET", web)["spec"]["replicas"] == 1)
        self.wait_until_synced(revision)

    def commit(self, manifests: str) -> str:
        repository = self.directory / "repository"
        repository.mkdir(exist_ok=True)
        (repository / "all.yaml").write_text(manifests)
        script = "git init -qb main 2>/dev/null; git add .; git -c user.name=a -c user.email=a@example.com commit -qm a; git rev-parse HEAD"
        return subprocess.check_output(["sh", "-ec", script], cwd=repository, text=True).strip()

    def start(self) -> None:
        for kind in ("Application", "AppProject"):
            send("POST", DEFINITIONS, schemaless("argoproj.io", kind, version="v1alpha1"))
        # Argo CD adopts this definition. Without it, the first sync needs a retry.
        send("POST", DEFINITIONS, schemaless("example.com", "Widget"))
        labels = {"app.kubernetes.io/part-of": "argocd"}
        call("POST", f"{self.core}/configmaps", {"metadata": {"name": "argocd-cm", "labels": labels}})
        call("POST", f"{self.core}/secrets", {"metadata": {"name": "argocd-secret", "labels": labels}, "stringData": {"server.secretkey": "a"}})
        api = f"/apis/argoproj.io/v1alpha1/namespaces/{self.namespace}"
        destination = {"server": "https://kubernetes.default.svc", "namespace": self.namespace}
        project = {"sourceRepos": ["*"], "destinations": [destination], "clusterResourceWhitelist": [{"group": "*", "kind": "*"}]}
        call("POST", f"{api}/appprojects", named("default", spec=project))
        spec = {
            "project": "default",
            "destination": destination,
            "source": {"repoURL": f"file://{self.directory}/repository", "path": ".", "targetRevision": "main"},
            "syncPolicy": {"automated": {"prune": True, "selfHeal": True}, "syncOptions": ["ServerSideApply=true"]},
        }
        self.application = self.create_temporary(f"{api}/applications", named("web", spec=spec))
        self.addCleanup(lambda: print(call("GET", self.application).get("status")))
        self.spawn("redis-server", "", "--bind 127.0.0.1 --loglevel warning")
        common = "--redis 127.0.0.1:6379 --loglevel warn"
        self.spawn("argocd", "argocd-repo-server", f"{common} --address 127.0.0.1")
        self.spawn("argocd", "argocd-application-controller", f"{common} --repo-server 127.0.0.1:8081 --app-resync 5 -n {self.namespace}")

    def spawn(self, program: str, component: str, arguments: str) -> None:
        # With ARGOCD_FAKE_IN_CLUSTER, the destination is the cluster of the kubeconfig.
        settings = {"ARGOCD_BINARY_NAME": component, "ARGOCD_FAKE_IN_CLUSTER": "true", "ARGOCD_GPG_ENABLED": "false"}
        paths = {"TMPDIR": str(self.directory), "HOME": str(self.directory), "ARGOCD_ASK_PASS_SOCK": f"{self.directory}/askpass"}
        process = subprocess.Popen([PROGRAMS / program, *arguments.split()], cwd=self.directory, env=os.environ | settings | paths)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def wait_until_synced(self, revision: str) -> None:
        def is_synced(status: Json) -> bool:
            sync = status.get("sync", {})
            return (sync.get("status"), sync.get("revision"), status.get("operationState", {}).get("phase")) == ("Synced", revision, "Succeeded")

        call("PATCH", self.application, {"metadata": {"annotations": {"argocd.argoproj.io/refresh": "hard"}}})
        until(lambda: is_synced(call("GET", self.application).get("status", {})))


unittest.main()
