"""Builds Dockerfiles with Boss and with BuildKit, and compares files, owners, modes and image configurations.

Usage: compare.py BOSSCTL IMAGE. Both builders must have IMAGE, which needs busybox. DOCKER_HOST names the daemon.
"""

import hashlib
import io
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

Description = dict[str, object]
CONFIG_KEYS = "User ExposedPorts Env Entrypoint Cmd Volumes WorkingDir Labels StopSignal Healthcheck OnBuild Shell"
# BuildKit leaves these mount points in an image that lacks them.
MOUNT_POINTS = ("dev", "proc", "sys")


def run(*command: str | Path, stdin: str = "") -> bytes:
    return subprocess.run(command, input=stdin.encode(), capture_output=True, check=True, timeout=300).stdout


def describe(archive: bytes, config: Description) -> Description:
    result = {key: config[key] for key in CONFIG_KEYS.split() if config.get(key)}
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        for entry in files:
            name = entry.name.removeprefix("./")
            content = files.extractfile(entry) if entry.isfile() or entry.islnk() else None
            kind = hashlib.sha256(content.read()).hexdigest()[:12] if content else f"type {entry.type.decode()} {entry.linkname}"
            if name not in (".", *MOUNT_POINTS):
                result[f"/{name}"] = f"{entry.uid}:{entry.gid} {entry.mode & 0o7777:o} {kind}"
    return result


def with_buildkit(arguments: list[str]) -> Description:
    build = ["docker-buildx", "build", "--network", "host", *arguments]
    run(*build, "-t", "compared")
    return describe(run(*build, "-o", "type=tar,dest=-"), json.loads(run("docker", "inspect", "compared"))[0]["Config"])


def to_oci(stored: dict[str, Any]) -> Description:
    config = {key[0].upper() + key[1:]: value for key, value in stored.items()}
    sets: Description = {key: {member: {} for member in config[key]} for key in ("ExposedPorts", "Volumes")}
    return config | sets | {"Cmd": stored["command"], "Env": ["=".join(pair) for pair in stored["env"]]}


def with_boss(bossctl: str, tools: str, arguments: list[str]) -> Description:
    image = run(bossctl, "build", "-q", *arguments).decode().strip()
    snapshot = json.loads(run(bossctl, "get", "podsnapshot", image.split("/")[1], "-o", "json"))
    config = json.loads(snapshot["status"]["content"]["config"])
    # The image may have no programs, and a container would add its mounts.
    export = f"FROM {tools}\nRUN --mount=from={image},target=/image busybox tar -cf /image.tar -C /image ."
    exported = run(bossctl, "build", "-q", "-", stdin=export).decode().strip()
    return describe(run(bossctl, "run", "--rm", exported, "busybox", "cat", "/image.tar"), to_oci(config))


def differences(boss: Description, buildkit: Description) -> list[str]:
    keys = [key for key in sorted(boss | buildkit) if boss.get(key) != buildkit.get(key)]
    return [f"{key}: Boss has {boss.get(key)}, BuildKit has {buildkit.get(key)}" for key in keys]


def write_context(root: Path) -> None:
    modes = {"a.txt": 0o644, "b.txt": 0o600, "run.sh": 0o4755, "two words": 0o444, "fake.tar": 0o644, "é[1]": 0o644}
    modes |= dict.fromkeys(["src/main.c", "src/.hidden", "src/lib/util.c", "src/lib/notes.md", "logs/a", "logs/keep"], 0o640)
    for name, mode in modes.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
        (root / name).chmod(mode)
    (root / "src/empty").mkdir(0o700)
    (root / "src/lib").chmod(0o2750)
    for name, target in {"src/relative": "main.c", "src/dangling": "/missing", "to-file": "a.txt", "to-dir": "src/lib"}.items():
        (root / name).symlink_to(target)
    for suffix in ["", ".gz", ".bz2", ".xz"]:
        run("tar", "--owner=7", "--group=8", "-C", root, "-caf", root / f"src.tar{suffix}", "src")
    (root / ".dockerignore").write_text("# comment\nlogs\n!logs/keep\n**/*.md\nDockerfile\n")


def main(bossctl: str, image: str) -> int:
    failures = 0
    cases = Path(__file__).with_name("cases.txt").read_text().split("\n=== ")[1:]
    with tempfile.TemporaryDirectory() as context:
        write_context(Path(context))
        arguments = ["--build-arg=GIVEN=from flag", f"--secret=id=token,src={context}/b.txt", context]
        for case in cases:
            name, text = case.split("\n", 1)
            Path(context, "Dockerfile").write_text(text.replace("@BASE@", image))
            try:
                problems = differences(with_boss(bossctl, image, arguments), with_buildkit(arguments))
            except subprocess.CalledProcessError as error:
                problems = [f"{error.cmd[0]}: {error.stderr.decode()[-600:]}"]
            failures += bool(problems)
            for problem in problems[:10]:
                print(f"{name}: {problem}", file=sys.stderr, flush=True)
    print(f"{len(cases) - failures} of {len(cases)} images are equal")
    return failures


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
