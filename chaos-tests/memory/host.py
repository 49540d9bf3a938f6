"""A cluster on an emulated host, whose swap a test may change."""

import hashlib
import io
import json
import os
import socket
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

DIR = Path("/tmp/memory-test")
IMAGE = "localhost/workload:1"
MIB = 1 << 20
METRICS_PORT = 7500


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the output of a command, which must succeed."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{command}: exit code {done.returncode}: {done.stderr}")
    return done.stdout


def failure(action: Callable[[], object]) -> str:
    """Returns the error of a command, which must fail."""
    try:
        action()
    except RuntimeError as error:
        return str(error)
    raise AssertionError("the command has succeeded")


def counter(file: str | Path, name: str) -> int:
    """Reads a value from lines of the form `name value`."""
    lines = (line.split() for line in Path(file).read_text().splitlines())
    return next(int(words[1]) for words in lines if words[0] == name)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(1)


class Host:
    def __init__(self, binaries: Path) -> None:
        if "BOSS_DISPOSABLE_HOST" not in os.environ:
            sys.exit("this test changes the host's swap: run it with chaos-tests/emulated-host/run")
        self.binaries = binaries
        self.swap_areas: list[Path] = []
        DIR.mkdir()
        os.environ["BOSS_CONFIG"] = str(DIR / "cluster/bossctl.toml")

    def add_swap_file(self, mib: int, readable: bool = False) -> Path:
        """Swap bypasses the file system, so a file shows it only in blocks that are written and not cached."""
        file = DIR / "swap"
        file.unlink(missing_ok=True)
        file.touch(0o600)
        if readable:
            run("dd", "if=/dev/zero", f"of={file}", "bs=1M", f"count={mib}", "oflag=direct")
        else:
            run("fallocate", "-l", f"{mib}M", file)
        self.add_swap(file)
        return file

    def add_swap(self, area: Path) -> None:
        run("mkswap", area)
        run("swapon", area)
        self.swap_areas.append(area)

    def remove_swap(self) -> None:
        while self.swap_areas:
            run("swapoff", self.swap_areas.pop())

    def bossctl(self, *args: str | Path, stdin: str = "") -> str:
        return run(self.binaries / "bossctl", "--timeout=180s", *args, stdin=stdin)

    def start_cluster(self, allocatable_mib: int, nodes: int = 1, sections: str = "") -> None:
        cluster = DIR / "cluster"
        self.bossctl("dev", "init", "--dir", cluster, "--servers=1", f"--nodes={nodes}")
        reserved = counter("/proc/meminfo", "MemTotal:") // 1024 - allocatable_mib
        for port, config in enumerate(sorted(cluster.rglob("node.toml")), METRICS_PORT):
            keys = f"reserved_memory_mib = {reserved}\nproviders.detect = false\nmetrics.listen = '127.0.0.1:{port}'"
            config.write_text(f"{keys}\n{config.read_text()}\n{sections}")
        self.bossctl("dev", "up", "--dir", cluster, "--detach", "--no-context", "--ready-timeout=5m")
        self.bossctl("image", "import", build_image())

    def create(self, name: str, request_mib: int, limit_mib: int, env: object = (), **spec: object) -> None:
        """Creates a pod with the workload. `spec` has more fields of its spec."""
        container = {
            "name": "main",
            "image": IMAGE,
            "command": ["/workload", "hold"],
            "env": env,
            "resources": {"requests": {"memory": f"{request_mib}Mi"}, "limits": {"memory": f"{limit_mib}Mi"}},
        }
        spec |= {"restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container]}
        pod = {"apiVersion": "boss.dev/v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.bossctl("apply", "-f", "-", stdin=json.dumps(pod))

    def wait_ready(self, name: str) -> None:
        self.bossctl("wait", f"pod/{name}", "--for=condition=Ready")

    def workload(self, name: str, *args: str) -> float:
        return float(self.bossctl("exec", name, "--", "/workload", *args))

    def cgroup(self, name: str) -> Path:
        found = list(Path("/sys/fs/cgroup").glob(f"boss-*/{self.get('pod', name)['metadata']['uid']}*"))
        assert found, f"pod {name} is not running"
        return found[0]

    def metric(self, name: str) -> float:
        """Returns a metric of the first node."""
        with socket.create_connection(("127.0.0.1", METRICS_PORT)) as connection:
            connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            return next(float(line.split()[-1]) for line in connection.makefile() if line.startswith(f"boss_node_{name}"))

    def get(self, *args: str) -> Any:
        return json.loads(self.bossctl("get", *args, "-o", "json"))


def build_image() -> Path:
    def archive(files: dict[str, bytes]) -> bytes:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as tar:
            for name, content in files.items():
                entry = tarfile.TarInfo(name)
                entry.size, entry.mode = len(content), 0o755
                tar.addfile(entry, io.BytesIO(content))
        return buffer.getvalue()

    run("cc", "-O2", "-static", "-o", DIR / "workload", Path(__file__).with_name("workload.c"))
    layer = archive({"workload": (DIR / "workload").read_bytes()})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    documents = {
        "config.json": {"architecture": "amd64", "os": "linux", "config": {}, "rootfs": rootfs},
        "manifest.json": [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}],
    }
    files = {name: json.dumps(document).encode() for name, document in documents.items()}
    (DIR / "image.tar").write_bytes(archive({**files, "layer.tar": layer}))
    return DIR / "image.tar"
