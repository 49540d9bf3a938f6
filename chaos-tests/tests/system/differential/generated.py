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

import yaml

from server import Server

HERE = pathlib.Path(__file__).parent
MANUAL = HERE.parents[3] / "docs/migrate/kubernetes.md"
STRINGS = ["", "a.b", "Ab", "a_b", "a:b", "a b", "/a/b", "0", "*", "200%", "all", "SCTP", "x" * 64, "x" * 254]
NUMBERS = [0, 1, -1, 65536, 2**31 - 1]
LABEL_SELECTORS = ["a", "!a", "a=", "a==b", "a != b", "a in (b,)", "a in ()", "a notin (b, c),d", "a>1", "a,"]
FIELDS = """metadata.name metadata.namespace type reason source reportingComponent reportingController regarding.name involvedObject.uid
    involvedObject.apiVersion spec.nodeName spec.hostNetwork spec.schedulerName spec.restartPolicy spec.serviceAccountName spec.type
    spec.clusterIP status.phase status.podIP status.nominatedNodeName status.successful"""

Path = tuple[str | int, ...]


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
        server.create_namespace("generated")
    stricter: dict[str, list[str]] = yaml.safe_load((HERE / "stricter.yaml").read_text())
    problems = [f"the manual does not say: {text}" for text in stricter if text not in " ".join(MANUAL.read_text().split())]
    patterns = {pattern for listed in stricter.values() for pattern in listed}
    unused = set(patterns)
    outcomes: collections.Counter[str] = collections.Counter()
    for name, url, body, path in requests():
        replies = [server.send("GET" if body is None else "POST", url, body) for server in servers]
        (code, boss), (expected_code, kubernetes) = ((reply.code, reply.body) for reply in replies)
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
