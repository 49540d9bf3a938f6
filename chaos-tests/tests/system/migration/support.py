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
    manifest = re.search(r"```yaml\n(.*?)```", (GUIDES / guide).read_text(), re.DOTALL)[1]
    bossctl("create namespace", namespace)
    bossctl("apply -f - -n", namespace, stdin=manifest.replace("busybox:1.37", IMAGE))


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
