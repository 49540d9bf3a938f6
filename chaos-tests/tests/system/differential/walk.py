"""Walks kube-apiserver's OpenAPI document, and sends each field, enum value and update to it and to Boss.

usage: walk.py BOSS_KUBECONFIG KUBERNETES_KUBECONFIG [KIND...]

A value is valid if kube-apiserver accepts and returns it. The output is the content of verdicts.json: see verdicts.py.
"""

import itertools
import json
import pathlib
import re
import sys
import time
import uuid
from collections.abc import Iterator
from typing import Any

import yaml
from verdicts import (
    CHANGED,
    HONOURED,
    NO_EFFECT,
    PARTIAL,
    REFUSED,
    Outcome,
    Verdicts,
    summarize,
)

from server import Reply, Server

Json = Any
Path = tuple[str | int, ...]

INPUTS = yaml.safe_load(pathlib.Path(__file__).with_name("walk.yaml").read_text())
NAMESPACE = "walk"
DRY_RUN = "?dryRun=All&fieldValidation=Strict"
SCALARS: dict[str, list[Json]] = {"string": ["a", "b"], "integer": [1, 2, 0], "boolean": [True, False], "byte": ["YQ=="], "object": [{}]}


def lookup(value: Json, path: Path) -> Json:
    for step in path:
        children = dict(enumerate(value)) if isinstance(value, list) else value
        value = children.get(step) if isinstance(children, dict) else None
    return value


def with_value(body: Json, path: Path, value: Json) -> Json:
    if not path:
        return value
    copy = body.copy()
    copy[path[0]] = with_value(lookup(body, path[:1]), path[1:], value)
    return copy


def contains(returned: Json, sent: Json) -> bool:
    """Returns whether a response has the value that was sent. Servers add defaults, and omit zero values."""
    if isinstance(sent, dict | list):
        return all(contains(lookup(returned, (key,)), sent[key]) for key in (sent if isinstance(sent, dict) else range(len(sent))))
    return bool((returned or None) == (sent or None))


def merge_patch(old: Json, new: Json) -> Json:
    if not isinstance(old, dict) or not isinstance(new, dict):
        return new
    return {key: merge_patch(old.get(key), new.get(key)) for key in old | new if old.get(key) != new.get(key)}


def named(body: Json, name: str) -> Json:
    return json.loads(json.dumps(body).replace("$NAME", name))


def cordon(server: Server, is_cordoned: bool) -> None:
    for node in server.send("GET", "/api/v1/nodes").body["items"]:
        server.send("PATCH", f"/api/v1/nodes/{node['metadata']['name']}", {"spec": {"unschedulable": is_cordoned}})


class Schemas:
    """The schemas of one group version."""

    def __init__(self, server: Server, root: str) -> None:
        self.all = server.send("GET", f"/openapi/v3{root}").body["components"]["schemas"]

    def of_kind(self, kind: str) -> str:
        return next(name for name, schema in self.all.items() if lookup(schema, ("x-kubernetes-group-version-kind", 0, "kind")) == kind)

    def resolve(self, schema: Json) -> tuple[str, Json]:
        name = schema.get("allOf", [schema])[0].get("$ref", "").rpartition("/")[2]
        return name, self.all.get(name, schema)

    def description(self, kind: str, path: Path) -> str:
        schema = self.all[self.of_kind(kind)]
        for step in path:
            schema = lookup(self.resolve(schema)[1], ("items",) if step == 0 else ("properties", step)) or {}
        return str(schema.get("description", ""))

    def field_values(self, owner: str, field: str) -> list[Json]:
        schema = self.all[owner]["properties"][field]
        listed = INPUTS["fields"].get(f"{owner.rpartition('.')[2]}.{field}", INPUTS["fields"].get(field))
        if listed is None:
            return self.values(schema)
        return listed + [word for word in schema.get("enum", []) if word not in listed]

    def values(self, schema: Json) -> list[Json]:
        name, schema = self.resolve(schema)
        if listed := INPUTS["types"].get(name.rpartition(".")[2]) or schema.get("enum"):
            return sorted(listed, key=lambda value: not value)
        if "items" in schema:
            return [[value] for value in self.values(schema["items"])] + [[]]
        if "additionalProperties" in schema:
            return [{"a": value} for value in self.values(schema["additionalProperties"])]
        if "properties" in schema:
            return [{field: self.field_values(name, field)[0] for field in schema.get("required", [])}]
        return SCALARS.get(schema.get("format")) or SCALARS[schema.get("type", "object")]


class Walk:
    """The walk of one kind. A type that occurs at several paths is tested at the first one where its values are valid."""

    def __init__(self, boss: Server, kubernetes: Server, root: str, resource: Json, verdicts: Verdicts) -> None:
        self.boss = boss
        self.kubernetes = kubernetes
        self.verdicts = verdicts
        self.kind = resource["kind"]
        self.root = root
        self.url = f"{root}/namespaces/{NAMESPACE}/{resource['name']}" if resource["namespaced"] else f"{root}/{resource['name']}"
        self.schemas = Schemas(kubernetes, root)
        self.boss_schemas = Schemas(boss, root)
        self.replies: dict[tuple[Server, str], Reply] = {}
        self.tested: set[tuple[str, str]] = set()

    def run(self) -> None:
        version = self.root.split("/", 2)[2]
        name = self.schemas.of_kind(self.kind)
        seeds = INPUTS["kinds"].get(f"{version} {self.kind}") or INPUTS["kinds"].get(self.kind)
        if not seeds:
            spec = {"spec": self.schemas.field_values(name, "spec")[0]} if "spec" in self.schemas.all[name]["properties"] else {}
            seeds = [self.schemas.values({"$ref": name})[0] | spec]
        seeds = [{"apiVersion": version, "kind": self.kind, "metadata": {"name": "$NAME"}} | seed for seed in seeds]
        for server in (self.kubernetes, self.boss):
            assert self.dry_run(server, seeds[0]).ok, (self.kind, server.host, self.dry_run(server, seeds[0]).body)
        self.verdicts.kinds.add(f"{version} {self.kind}")
        self.visit(name, (), seeds)

    def dry_run(self, server: Server, body: Json) -> Reply:
        key = server, json.dumps(body, sort_keys=True)
        if key not in self.replies:
            self.replies[key] = server.send("POST", self.url + DRY_RUN, named(body, "new"))
        return self.replies[key]

    def visit(self, owner: str, path: Path, bases: list[Json]) -> None:
        """Tests the fields of the type `owner`. Each base is an object that has a value of that type at `path`."""
        for field, schema in self.schemas.all[owner].get("properties", {}).items():
            is_skipped = f"{owner.rpartition('.')[2]}.{field}" in INPUTS["skipped"] or (not path and field in ("apiVersion", "kind", "status"))
            if is_skipped or (owner, field) in self.tested:
                continue
            here = (*path, field)
            # An object's own metadata and spec come from its seeds.
            values = [base[field] for base in bases if field in base] if here in (("metadata",), ("spec",)) else []
            values = values or self.schemas.field_values(owner, field)
            if here == ("spec",):
                values += [value for value in self.schemas.field_values(owner, field) if value not in values]
            accepted = self.test_field(owner, here, bases, values)
            inner = self.schemas.resolve(schema.get("items", schema))[0]
            if accepted and inner and summarize(self.verdicts.outcomes[owner, field])[0] in (HONOURED, PARTIAL):
                first = lookup(accepted[0], here)
                bodies = accepted + [with_value(accepted[0], here, value) for value in values]
                bodies += [base if lookup(base, here) else with_value(base, here, first) for base in bases]
                inner_path = (*here, 0) if "items" in schema else here
                self.visit(inner, inner_path, [body for body in bodies if lookup(body, inner_path) is not None])

    def test_field(self, owner: str, path: Path, bases: list[Json], values: list[Json]) -> list[Json]:
        """Tests each value in the first base where it is valid. Returns the objects that Boss honours."""
        key = owner, str(path[-1])
        is_first = not self.verdicts.outcomes[key]
        accepted: list[Json] = []
        starts = []
        for value in values:
            base = next((base for base in bases if self.is_valid(base, path, value, key in self.tested)), None)
            if base is None:
                self.verdicts.invalid[key].add(json.dumps(value))
                continue
            self.tested.add(key)
            body = with_value(base, path, value)
            verdict, reason = self.judge(self.dry_run(self.boss, body), path, named(value, "new"), self.dry_run(self.boss, base).warnings)
            # Further specs are only bases, whose fields have their own verdicts.
            if path[-1] != "spec" or not accepted:
                self.verdicts.outcomes[key].append(Outcome(self.kind, json.dumps(value), False, verdict, reason))
            if verdict == HONOURED:
                accepted.append(body)
                starts.append(base)
        # The fields of a pod template are updated in one kind of workload, and in pods.
        if accepted and (is_first or self.kind == "Deployment" or "template" not in path[:-1]):
            self.test_updates(key, path, [starts[0], *accepted])
        return accepted

    def is_valid(self, base: Json, path: Path, value: Json, is_enabled: bool) -> bool:
        body = with_value(base, path, value)
        reply = self.dry_run(self.kubernetes, body)
        returned = lookup(reply.body, path)
        # A disabled feature gate drops a field, which looks like an omitted zero value.
        if not reply.ok or not contains(returned, named(value, "new")) or (returned is None and not is_enabled):
            return False
        # If Boss refuses a valid base, another field is the cause.
        return body == base or self.dry_run(self.boss, body).ok or self.dry_run(self.boss, base).ok or not self.dry_run(self.kubernetes, base).ok

    def judge(self, reply: Reply, path: Path, value: Json, known_warnings: list[str]) -> tuple[str, str]:
        assert reply.code < 500, (self.kind, path, reply.body)
        if not reply.ok:
            return REFUSED, lookup(reply.body, ("details", "causes", 0, "message")) or reply.body["message"]
        if not contains(lookup(reply.body, path), value):
            return CHANGED, ""
        notes = [self.boss_schemas.description(self.kind, path), *(set(reply.warnings) - set(known_warnings))]
        return NO_EFFECT if any("no effect in Boss" in note for note in notes) else HONOURED, ""

    def test_updates(self, key: tuple[str, str], path: Path, bodies: list[Json]) -> None:
        """Sets and removes the field, and changes it between its values, with the patches that `kubectl apply` would send."""
        bodies = list({json.dumps(body, sort_keys=True): body for body in bodies if self.dry_run(self.kubernetes, body).ok}.values())
        # A `type` decides about other fields, so each of its transitions is tested.
        for old in bodies if path[-1] == "type" else bodies[:2]:
            targets = [new for new in bodies if lookup(new, path) != lookup(old, path)]
            if not targets or not self.dry_run(self.boss, old).ok:
                continue
            name = f"w{uuid.uuid4().hex[:10]}"
            self.test_patches(key, path, named(old, name), named(targets, name))

    def test_patches(self, key: tuple[str, str], path: Path, old: Json, targets: list[Json]) -> None:
        url = f"{self.url}/{old['metadata']['name']}"
        self.store(self.kubernetes, old, is_bound=False)
        valid = [(new, reply.body) for new in targets if (reply := self.kubernetes.send("PATCH", url + DRY_RUN, merge_patch(old, new))).ok]
        self.kubernetes.send("DELETE", url)
        if not valid:
            return
        self.store(self.boss, old, is_bound=self.kind == "Pod" and path[-1] in INPUTS["mutableInPods"])
        for new, expected in valid:
            value = lookup(new, path)
            reply = self.boss.send("PATCH", url + DRY_RUN, merge_patch(old, new))
            # A server may replace a removed field by a default, or keep an allocated value.
            is_replaced = not contains(lookup(expected, path), value) or (value is None and lookup(reply.body, path) != lookup(old, path))
            verdict, reason = self.judge(reply, path, {} if is_replaced else value, reply.warnings)
            self.verdicts.outcomes[key].append(Outcome(self.kind, json.dumps(value), True, verdict, reason))
        self.boss.send("DELETE", f"{url}?gracePeriodSeconds=0")

    def store(self, server: Server, body: Json, is_bound: bool) -> None:
        """Creates an object, and waits for the state in which its fields become immutable."""
        if is_bound:
            cordon(server, False)
        reply = server.send("POST", self.url, body)
        assert reply.ok, (server.host, body, reply.body)
        marker = '"nodeName"' if is_bound else "InitialNamesAccepted|InvalidCABundle" if self.kind == "CustomResourceDefinition" else ""
        deadline = time.monotonic() + 60
        while not re.search(marker, json.dumps(reply.body)):
            assert time.monotonic() < deadline, reply.body
            time.sleep(0.02)
            reply = server.send("GET", f"{self.url}/{body['metadata']['name']}")
        if is_bound:
            cordon(server, True)


def resources(server: Server) -> Iterator[tuple[str, Json]]:
    """Yields the resources that can be stored, each with the path of its group version."""
    groups = server.send("GET", "/apis").body["groups"]
    for root in itertools.chain(["/api/v1"], (f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"])):
        for resource in server.send("GET", root).body["resources"]:
            if {"create", "list"} <= set(resource["verbs"]):
                yield root, resource


def main() -> None:
    boss, kubernetes = (Server(kubeconfig) for kubeconfig in sys.argv[1:3])
    for server in (boss, kubernetes):
        server.create_namespace(NAMESPACE, {"boss.dev/enforce": "privileged"})
        cordon(server, True)
        for url, body in INPUTS["fixtures"]:
            reply = server.send("POST", url, body)
            assert reply.ok or reply.code == 409, reply.body
    served = {(root, resource["name"]) for root, resource in resources(boss)}
    verdicts = Verdicts()
    for root, resource in list(resources(kubernetes)):
        if (root, resource["name"]) in served and resource["kind"] in (sys.argv[3:] or [resource["kind"]]):
            Walk(boss, kubernetes, root, resource, verdicts).run()
    print(verdicts.render())
    print("\n".join(verdicts.untested()), file=sys.stderr)


main()
