"""Sends generated requests to Boss and to kube-apiserver.

usage: generated.py BOSS_KUBECONFIG KUBERNETES_KUBECONFIG

What Kubernetes accepts, Boss must accept and return unchanged, unless stricter.yaml lists it with the text that names it in the manual.
"""

import collections
import json
import pathlib
import re
import sys
import urllib.parse
from collections.abc import Iterator
from typing import Any

import urllib3
import yaml
from kubernetes import client, config

HERE = pathlib.Path(__file__).parent
MANUAL = HERE.parents[3] / "docs/migrate/kubernetes.md"
STRINGS = ["", "a.b", "Ab", "a_b", "a:b", "a b", "/a/b", "0", "*", "200%", "all", "SCTP", "x" * 64, "x" * 254]
NUMBERS = [0, 1, -1, 65536, 2**31 - 1]
LABEL_SELECTORS = ["a", "!a", "a=", "a==b", "a != b", "a in (b,)", "a in ()", "a notin (b, c),d", "a>1", "a,"]
FIELDS = """metadata.name metadata.namespace type reason source reportingComponent reportingController regarding.name involvedObject.uid
    involvedObject.apiVersion spec.nodeName spec.hostNetwork spec.schedulerName spec.restartPolicy spec.serviceAccountName spec.type
    spec.clusterIP status.phase status.podIP status.nominatedNodeName status.successful"""

Path = tuple[str | int, ...]


class Server:
    def __init__(self, kubeconfig: str) -> None:
        settings = client.Configuration()
        config.load_kube_config(kubeconfig, client_configuration=settings)
        self.host = settings.host
        self.headers = {"Content-Type": "application/json"} | {auth["key"]: auth["value"] for auth in settings.auth_settings().values()}
        self.pool = urllib3.PoolManager(ca_certs=settings.ssl_ca_cert, cert_file=settings.cert_file, key_file=settings.key_file)

    def send(self, path: str, body: object) -> tuple[int, Any]:
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        response = self.pool.request(method, self.host + path, body=text, headers=self.headers)
        return response.status, json.loads(response.data)


def mutations(value: object) -> Iterator[tuple[Path, object]]:
    """Yields copies that differ in one place, each with the path of that place."""
    if isinstance(value, dict):
        yield (), {}
        for key, inner in value.items():
            yield (key,), {name: other for name, other in value.items() if name != key}
            yield from (((key, *path), {**value, key: changed}) for path, changed in mutations(inner))
    elif isinstance(value, list):
        yield from (((), other) for other in ([], value * 2))
        for index, inner in enumerate(value):
            yield from (((index, *path), [*value[:index], changed, *value[index + 1 :]]) for path, changed in mutations(inner))
    elif isinstance(value, bool):
        yield (), not value
    else:
        yield from (((), other) for other in (NUMBERS if isinstance(value, int) else STRINGS))


def lookup(value: object, path: Path) -> object:
    for step in path:
        children = dict(enumerate(value)) if isinstance(value, list) else value
        value = children.get(step) if isinstance(children, dict) else None
    return value


def requests() -> Iterator[tuple[str, str, object, Path]]:
    """Yields the name, URL, body and changed path of each request."""
    for collection, seed in yaml.safe_load((HERE / "seeds.yaml").read_text()).items():
        resource = collection.rpartition("/")[2]
        yield f"{resource} seed", f"{collection}?dryRun=All", seed, ()
        for path, body in mutations(seed):
            value = re.sub("x{64,}", lambda run: f"x{len(run[0])}", json.dumps(lookup(body, path)))
            yield f"{resource} {'.'.join(map(str, path))}={value}", f"{collection}?dryRun=All", body, path
        queries = [("labelSelector", text) for text in LABEL_SELECTORS] + [("fieldSelector", f",{field}=a") for field in FIELDS.split()]
        for name, text in queries:
            yield f"{resource} {name}={text}", f"{collection}?{name}={urllib.parse.quote(text)}", None, ()


def main() -> None:
    servers = [Server(kubeconfig) for kubeconfig in sys.argv[1:]]
    for server in servers:
        server.send("/api/v1/namespaces", {"metadata": {"name": "generated"}})
        server.send("/api/v1/namespaces/generated/serviceaccounts", {"metadata": {"name": "default"}})
    stricter: dict[str, list[str]] = yaml.safe_load((HERE / "stricter.yaml").read_text())
    problems = [f"the manual does not say: {text}" for text in stricter if text not in " ".join(MANUAL.read_text().split())]
    patterns = {pattern for listed in stricter.values() for pattern in listed}
    unused = set(patterns)
    outcomes: collections.Counter[str] = collections.Counter()
    for name, url, body, path in requests():
        (code, boss), (expected_code, kubernetes) = (server.send(url, body) for server in servers)
        actual, expected = lookup(boss, path), lookup(kubernetes, path)
        if code >= 500 or (name.endswith(" seed") and (code, expected_code) != (201, 201)):
            problems.append(f"{name}: Boss {boss}, Kubernetes {kubernetes}")
        elif expected_code >= 400:
            outcomes["refused by both" if code >= 400 else "refused only by Kubernetes"] += 1
        elif code < 400 and (isinstance(expected, dict | list) or (actual or None) == (expected or None)):
            outcomes["accepted by both"] += 1
        elif matching := {pattern for pattern in patterns if re.search(pattern, name)}:
            unused -= matching
            outcomes["listed in the manual"] += 1
        else:
            problems.append(f"{name}: {boss['message'] if code >= 400 else f'is {actual!r}, not {expected!r}'}")
    print(dict(outcomes))
    sys.exit("\n".join(problems + [f"no longer differs: {pattern}" for pattern in unused]) or None)


main()
