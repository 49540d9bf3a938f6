"""Runs bossctl, and applies the manifests in the migration guides."""

import os
import re
import subprocess
import time
from pathlib import Path

BOSSCTL = os.environ["BOSSCTL"]
GUIDES = Path(__file__).resolve().parents[4] / "docs/migrate"
IMAGE = "localhost/shell:latest"


def run(line, *args, stdin=""):
    return subprocess.run([BOSSCTL, *line.split(), *args], input=stdin, capture_output=True, text=True, check=False)


def bossctl(line, *args, stdin=""):
    result = run(line, *args, stdin=stdin)
    assert result.returncode == 0, result
    return result.stdout


def apply_example(guide, namespace):
    """Applies the guide's manifest in a new namespace, with an image that needs no registry."""
    manifest = re.findall(r"```yaml\n(.*?)```", (GUIDES / guide).read_text(), re.DOTALL)[0]
    bossctl("create namespace", namespace)
    bossctl("apply -f - -n", namespace, stdin=manifest.replace("busybox:1.37", IMAGE))


def run_example(guide: str, heading: str, options: str = "") -> str:
    """Runs the bossctl commands of the first block below the heading, and returns their output."""
    block = (GUIDES / guide).read_text().split(f"## {heading}\n")[1].split("```sh\n")[1].split("```")[0]
    return "".join(bossctl(f"{options} {line.removeprefix('bossctl ')}") for line in block.splitlines())


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
