#!/usr/bin/env python3
"""Counts the bytes that the registry and the server send when many nodes start one image, and measures a server with many prepared images.

Needs root, a new network namespace (`unshare --net`), and `docker-registry` in PATH.
"""

import argparse
import hashlib
import io
import itertools
import json
import platform
import tarfile
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from measure import (
    IMPORT,
    REGISTRY,
    SUBNET,
    TAINT,
    Cluster,
    Host,
    image,
    report,
    run,
    spawn,
    timed,
)

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
TRUE = ["/busybox", "true"]


def digest(blob: bytes) -> str:
    return f"sha256:{hashlib.sha256(blob).hexdigest()}"


def archive(name: str, content: bytes) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.size, entry.mode = len(content), 0o755
        tar.addfile(entry, io.BytesIO(content))
    return output.getvalue()


def serve_small_images(stack: ExitStack, count: int, busybox: Path) -> None:
    """Serves images with a common base from memory, because pushing thousands would take most of the time."""
    blobs: dict[str, bytes] = {}

    def add(blob: bytes, kind: str) -> dict[str, object]:
        blobs[digest(blob)] = blob
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest(blob), "size": len(blob)}

    base = add(archive("busybox", busybox.read_bytes()), "layer.v1.tar")
    architecture = "arm64" if platform.machine() == "aarch64" else "amd64"
    for number in map(str, range(count)):
        layers = [base, add(archive("task", number.encode()), "layer.v1.tar")]
        rootfs = {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]}
        config = add(json.dumps({"architecture": architecture, "os": "linux", "rootfs": rootfs}).encode(), "config.v1+json")
        manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers}).encode()
        blobs[number] = blobs[digest(manifest)] = manifest

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def respond(self) -> None:
            blob = blobs.get(self.path.rsplit("/", 1)[1], b"")
            self.send_response_only(200)
            for header in (("Content-Length", str(len(blob))), ("Content-Type", MANIFEST), ("Docker-Content-Digest", digest(blob))):
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(blob if self.command == "GET" else b"")

        do_GET = do_HEAD = respond

    server = stack.enter_context(ThreadingHTTPServer((f"{SUBNET}.1", 5000), Handler))
    threading.Thread(target=server.serve_forever).start()
    stack.callback(server.shutdown)


def link_megabytes(link: str, direction: str) -> float:
    return float(json.loads(run("ip", "-json", "-stats", "link", "show", link))[0]["stats64"][direction]["bytes"] / 1e6)


def measure_nodes(boss: Cluster, count: int) -> None:
    nodes = [boss.add_node() for _ in range(count)]
    for node in nodes[:-1]:
        run(*boss.client, "taint", node.name, f"{TAINT}-")

    def sent() -> list[float]:
        return [link_megabytes("hub", "tx"), link_megabytes(boss.first.name, "rx"), sum(link_megabytes(node.name, "rx") for node in nodes)]

    def start(_: Host) -> float:
        # The fixed port puts each pod on another node.
        return timed(*boss.client, "run", "--rm", "--publish=8080:80", image(0), *IMPORT)

    before = sent()
    with ThreadPoolExecutor(count) as pool:
        seconds = sorted(round(value, 1) for value in pool.map(start, nodes))
    registry, server, peers = (after - earlier for after, earlier in zip(sent(), before, strict=True))
    print(f"{count} nodes start an unprepared image, s: {seconds}; sent, MB: registry {registry:.1f}, server {server:.1f}, nodes {peers:.1f}")


def measure_images(boss: Cluster, control: Cluster, count: int) -> None:
    """The control cluster gets only the images that are started."""
    server = run("pgrep", "-f", f"^[^ ]*boss-server .*{boss.first.directory}").split()[0]
    for numbers in itertools.starmap(range, itertools.pairwise([0, 20, *range(1000, count, 1000), count])):
        seconds = boss.prepare(*numbers)
        memory = int(Path(f"/proc/{server}/status").read_text().split("RssAnon:")[1].split()[0]) / 1024
        print(f"{numbers.stop} images: prepared in {seconds:.0f} s; server {memory:.0f} MiB", flush=True)
    started = range(count)[-40:]
    control.prepare(*started)
    boss.add_node()
    control.add_node()
    ours, theirs = zip(*((boss.start(number, TRUE), control.start(number, TRUE)) for number in started), strict=True)
    report("first start of an image, s", list(ours), f"with {len(started)} images", list(theirs))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=("nodes", "images"))
    parser.add_argument("count", type=int)
    parser.add_argument("input", type=Path, help="for nodes, the directory that build.py has filled; for images, a static busybox")
    parser.add_argument("programs", type=Path, help="the directory with the binaries to measure")
    options = parser.parse_args()
    if run("ip", "-brief", "link", "show", "up"):
        parser.error("this network namespace is in use; run the command under `unshare --net`")
    for line in ("link set lo up", "link add hub up address 02:00:00:00:00:01 type bridge", f"address add {SUBNET}.1/24 dev hub"):
        run("ip", *line.split())
    with ExitStack() as stack:
        if options.what == "images":
            serve_small_images(stack, options.count, options.input)
            measure_images(Cluster(stack, options.programs), Cluster(stack, options.programs), options.count)
            return
        config = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "registry.yml"
        storage = {"filesystem": {"rootdirectory": str(options.input.resolve())}}
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
        spawn(stack, "docker-registry", "serve", config)
        measure_nodes(Cluster(stack, options.programs), options.count)


if __name__ == "__main__":
    main()
