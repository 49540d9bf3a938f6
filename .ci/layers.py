#!/usr/bin/env python3
"""Checks the crates' dependencies and the architecture page against layers.txt. With --write, updates that page's diagram."""

import json
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TABLE = ".ci/layers.txt"
PAGE = "docs/contribute/architecture.md"
ADVICE = f"move the shared code to a crate that both may use (see {PAGE})"
DIAGRAM = re.compile(r"```mermaid\n.*?```\n", re.DOTALL)
# Nearly every crate uses these, so their arrows would hide the others.
NOT_DRAWN = ("base", "proto")

Graph = dict[str, list[str]]


def read_table() -> tuple[Graph, Graph]:
    """Returns what each crate may use directly, and what it must never reach."""
    allowed: Graph = {}
    forbidden: Graph = {}
    for line in (ROOT / TABLE).read_text().splitlines():
        crates, _, rest = line.partition("#")[0].partition(":")
        names = rest.split()
        for crate in crates.split():
            if names[:1] == ["never"]:
                forbidden.setdefault(crate, []).extend(names[1:])
            else:
                allowed[crate] = names
    return allowed, forbidden


def read_manifests() -> Graph:
    """Returns the dependencies of each crate outside its tests: our crates by directory, and libraries by name."""
    command = ["cargo", "metadata", "--no-deps", "--format-version", "1"]
    graph: Graph = {}
    for package in json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]:
        graph[str(Path(package["manifest_path"]).parent.relative_to(ROOT))] = [
            str(Path(dependency["path"]).relative_to(ROOT)) if "path" in dependency else dependency["name"]
            for dependency in package["dependencies"]
            if dependency["kind"] != "dev"
        ]
    return graph


def reachable(graph: Graph, crate: str) -> set[str]:
    """Returns the direct and indirect dependencies of a crate."""
    found: set[str] = set()
    pending = list(graph.get(crate, []))
    while pending:
        name = pending.pop()
        if name not in found:
            found.add(name)
            pending += graph.get(name, [])
    return found


def is_for_tests(crate: str) -> bool:
    return any(part.endswith("tests") for part in crate.split("/"))


def problems(allowed: Graph, forbidden: Graph, actual: Graph, page: str) -> list[str]:
    """Returns the differences between the table, the manifests and the page."""
    found = [f"{TABLE}: there is no crate in {crate}" for crate in {*allowed, *forbidden} - actual.keys()]
    for crate, dependencies in actual.items():
        if crate not in allowed:
            found.append(f"{TABLE}: add a line for {crate}")
            continue
        if f"`{crate}`" not in page:
            found.append(f"{PAGE}: add `{crate}` to the table of crates")
        used = reachable(actual, crate)
        banned = {name for name in used if name in actual and is_for_tests(name) and not is_for_tests(crate)}
        banned |= used & set(forbidden.get(crate, []))
        found += [f"{crate} must not depend on {name}, even indirectly: {ADVICE}" for name in banned]
        for name in actual.keys() & set(dependencies) - reachable(allowed, crate) - banned:
            found.append(f"{crate} is not above {name} in {TABLE}: {ADVICE}, or else change that table")
        found += [f"{TABLE}: remove {name} from the line of {crate}, which does not use it" for name in set(allowed[crate]) - used]
    return sorted(found)


def diagram(allowed: Graph) -> str:
    """Draws the product's crates in Mermaid."""

    def is_drawn(crate: str) -> bool:
        return not crate.startswith(NOT_DRAWN) and not is_for_tests(crate)

    edges = [f"  {crate}-->{name}\n" for crate in reversed(allowed) for name in allowed[crate] if is_drawn(crate) and is_drawn(name)]
    return f"```mermaid\nflowchart TB\n{''.join(edges)}```\n"


def main() -> int:
    allowed, forbidden = read_table()
    page = (ROOT / PAGE).read_text()
    found = problems(allowed, forbidden, read_manifests(), page)
    drawing = diagram(allowed)
    if sys.argv[1:] == ["--write"]:
        (ROOT / PAGE).write_text(DIAGRAM.sub(drawing, page, count=1))
    elif drawing not in page:
        found.append(f"{PAGE}: the diagram is out of date: run make fix")
    for problem in found:
        print(problem, file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
