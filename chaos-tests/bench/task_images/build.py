#!/usr/bin/env python3
"""Builds 40 task images of over 1 GB each from Debian's and PyPI's packages, layered like SWE-bench's.

usage: build.py DIR

Each image has one of three bases, one of twelve separately installed Python environments, and its own checkout.
DIR becomes the storage of a registry (Distribution), with the images `task:0` to `task:39`.
Needs root, mmdebstrap, and the Python version of Debian 12.
"""

import hashlib
import json
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

IMAGES = 40
ENVIRONMENTS = 12
TOOLCHAIN = "python3,python3-dev,build-essential,git"
BASES = [f"{TOOLCHAIN},{more}" for more in ("curl,libssl-dev", "gfortran", "cmake,pkg-config")]
LIBRARIES = ["matplotlib==3.9.2", "scikit-learn==1.5.2", "scipy==1.13.1", "sympy==1.13.3", "pytest==8.3.3", "asgiref", "sqlparse"]
NUMPY = ["1.26.4", "2.0.2", "2.1.3"]
PANDAS = ["2.2.2", "2.2.3"]
CHECKOUTS = [f"django=={series}.{patch}" for series in ("4.1", "4.2", "5.0", "5.1") for patch in range(1, 11)]
TEST = """import unittest

import numpy
from django.utils.datastructures import OrderedSet


class Task(unittest.TestCase):
    def test_duplicates_are_dropped(self):
        self.assertEqual(numpy.sum(list(OrderedSet([1, 2, 2]))), 3)
"""

Descriptor = dict[str, str | int]


@dataclass
class Layer:
    """A stored layer, with the digest and size of its uncompressed archive."""

    descriptor: Descriptor
    diff_id: str
    size: int


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def pip_install(target: Path, *arguments: str) -> None:
    run(sys.executable, "-m", "pip", "install", "-qq", "--no-warn-conflicts", "--only-binary=:all:", "--target", target, *arguments)


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


class Storage:
    """The directory of a registry with the one repository `task`."""

    def __init__(self, directory: Path, work: Path) -> None:
        self.root = directory / "docker/registry/v2"
        self.work = work

    def link(self, path: str, digest: str) -> None:
        directory = self.root / "repositories/task" / path
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "link").write_text(digest)

    def add_blob(self, file: Path, kind: str) -> Descriptor:
        digest, size = sha256(file), file.stat().st_size
        directory = self.root / "blobs/sha256" / digest[:2] / digest
        directory.mkdir(parents=True, exist_ok=True)
        shutil.move(file, directory / "data")
        links = "_manifests/revisions" if kind.startswith("manifest") else "_layers"
        self.link(f"{links}/sha256/{digest}", f"sha256:{digest}")
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": size}

    def add_json(self, value: object, kind: str) -> Descriptor:
        file = self.work / "document.json"
        file.write_text(json.dumps(value))
        return self.add_blob(file, f"{kind}.v1+json")

    def add_layer(self, files: Path) -> Layer:
        """Stores the directory `files` as a layer, and deletes it."""
        archive = self.work / "layer.tar"
        run("tar", "--numeric-owner", "--sort=name", "-C", files, "-cf", archive, ".")
        shutil.rmtree(files)
        diff_id, size = f"sha256:{sha256(archive)}", archive.stat().st_size
        run("gzip", "-1", archive)
        return Layer(self.add_blob(self.work / "layer.tar.gz", "layer.v1.tar+gzip"), diff_id, size)

    def add_image(self, tag: int, layers: list[Layer]) -> None:
        config = {
            "os": "linux",
            "architecture": "amd64",
            "config": {"Env": ["PATH=/usr/bin:/bin", "PYTHONPATH=/opt/env"], "WorkingDir": "/testbed"},
            "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": self.add_json(config, "config"),
            "layers": [layer.descriptor for layer in layers],
        }
        self.link(f"_manifests/tags/{tag}/current", str(self.add_json(manifest, "manifest")["digest"]))
        print(f"task:{tag} {sum(layer.size for layer in layers) / 1e9:.2f} GB", flush=True)


def build(storage: Storage) -> None:
    files = storage.work / "files"
    sources = next(filter(Path.exists, map(Path, ["/etc/apt/sources.list.d/debian.sources", "/etc/apt/sources.list"])))
    bases: list[Layer] = []
    environments: list[Layer] = []
    for number in range(IMAGES):
        if number < len(BASES):
            run("mmdebstrap", "-q", "--variant=minbase", f"--include={BASES[number]}", "bookworm", files, sources)
            bases.append(storage.add_layer(files))
        if number < ENVIRONMENTS:
            pip_install(files / "opt/env", f"numpy=={NUMPY[number // 4]}", f"pandas=={PANDAS[number % 2]}", *LIBRARIES)
            environments.append(storage.add_layer(files))
        pip_install(files / "testbed", "--no-deps", CHECKOUTS[number])
        (files / "testbed/test_task.py").write_text(TEST)
        storage.add_image(number, [bases[number % len(BASES)], environments[number % ENVIRONMENTS], storage.add_layer(files)])


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as temporary:
        build(Storage(Path(sys.argv[1]), Path(temporary)))
