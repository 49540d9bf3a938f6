"""The definition that the tests of custom resources share."""

from contextlib import suppress
from pathlib import Path

import yaml
from support import DEFINITIONS, Case, Json, call, named, send, until


def gadget_definition(group: str) -> Json:
    return yaml.safe_load(Path(__file__).with_name("gadgets.yaml").read_text().replace("GROUP", group))


def wait_until_served(path: str) -> None:
    """kube-apiserver takes a moment to serve a new definition, and until then its responses are not JSON."""

    def is_served() -> bool:
        with suppress(ValueError):
            return send("GET", path).code == 200
        return False

    until(is_served)


def schemaless(group: str, kind: str, scope: str = "Namespaced", version: str = "v1") -> Json:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
    return named(f"{plural}.{group}", spec={"group": group, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": versions})


class GadgetCase(Case):
    """Gives each test a definition in its own API group."""

    def setUp(self) -> None:
        super().setUp()
        self.group = f"{self.namespace}.test"
        self.resource = f"gadgets.{self.group}"
        self.definition = self.create_temporary(DEFINITIONS, gadget_definition(self.group))
        self.gadgets = self.path("v1")
        self.a = f"{self.gadgets}/a"
        wait_until_served(self.gadgets)

    def path(self, version: str) -> str:
        return f"/apis/{self.group}/{version}/namespaces/{self.namespace}/gadgets"

    def gadget(self, name: str = "a", version: str = "v1", metadata: Json = None, **spec: Json) -> Json:
        return {"apiVersion": f"{self.group}/{version}", "kind": "Gadget", "metadata": {"name": name} | (metadata or {}), "spec": spec}

    def create(self, name: str = "a", **spec: Json) -> Json:
        return call("POST", f"{self.gadgets}?fieldManager=creator", self.gadget(name, **spec))
