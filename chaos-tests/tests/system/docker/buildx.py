"""Builds images with buildx installed. The arguments are the path of buildx and a test class."""

import getpass
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

BUILDX = Path(sys.argv.pop(1))
TOOLS = BUILDX.parents[1]
IMAGE = "localhost/shell"


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        plugins = [str(BUILDX.parent), str(TOOLS / "docker-clients/config/cli-plugins")]
        self.write({"config/config.json": json.dumps({"cliPluginsExtraDirs": plugins})})
        self.env = os.environ | {"DOCKER_CONFIG": str(self.dir / "config"), "TMPDIR": str(self.dir)}

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
            (self.dir / name).write_text(text)

    def shell(self, line: str, fails: bool = False) -> str:
        """Returns the output of a command, or its error if it must fail."""
        result = subprocess.run(line, shell=True, cwd=self.dir, env=self.env, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode != 0, fails, f"{line}\n{result.stdout}{result.stderr}")
        return (result.stderr if fails else result.stdout).strip()


class Buildx(Case):
    def test_the_image_has_the_files_of_all_contexts(self) -> None:
        large = os.urandom(1 << 20).hex()
        dockerfile = f"""FROM {IMAGE} AS extra
            RUN exit 1
            FROM base AS wanted
            ARG WORD
            COPY . /src
            COPY --from=extra note /
            RUN --mount=type=secret,id=key,required --mount=type=secret,id=absent echo "$WORD-$(cat /note)"; cat /run/secrets/* >/key
            FROM scratch"""
        self.write({"other/Buildfile": dockerfile, "extra/note": "extra", "key": "hunter2", "app/large": large, "app/empty": ""})
        self.write({"app/.dockerignore": "# comment\n/*.log\n!./é.log\n.dockerignore", "app/a.log": "", "app/é.log": ""})
        self.write({f"app/many/{number:03}": f"{number} " for number in range(200)})
        self.shell("cd app && ln large hard && ln -s large soft && chmod 4750 empty && mkfifo pipe")
        contexts = f"--build-context extra=extra --build-context base=docker-image://{IMAGE}"
        options = "-f other/Buildfile --target wanted --build-arg WORD=an --secret id=key,src=key --label a=b --iidfile id"
        build = f"docker buildx build --load --progress plain -t one -t two {contexts} {options} app 2>&1"
        self.assertIn("an-extra", self.shell(build))
        self.assertEqual(self.shell("docker inspect -f '{{.Id}} {{.Config.Labels.a}}' two"), self.shell("cat id") + " b")
        script = "echo *; busybox stat -c %a empty; busybox readlink soft; busybox sha256sum hard; cat many/* /key"
        names, *rest = self.shell(f"docker run --rm -w /src one sh -c '{script}'").splitlines()
        self.assertEqual(names, "empty hard large many soft é.log")
        contents = "".join(f"{number} " for number in range(200)) + "hunter2"
        self.assertEqual(rest, ["4750", "large", hashlib.sha256(large.encode()).hexdigest() + "  hard", contents])
        self.assertNotIn("an-extra", self.shell(build))

    def test_errors_name_the_line_or_the_option(self) -> None:
        self.write({"app/Dockerfile": f"FROM {IMAGE}\nRUN echo $((6 * 7))nd; exit 3"})
        self.assertRegex(self.shell("docker buildx build app", fails=True), "(?s)42nd.*line 2: the command exited with code 3")
        for option, error in [("-o out", "--output type=local"), ("--check", "--check"), ("-f app/none", "Cannot locate")]:
            self.assertIn(error, self.shell(f"docker buildx build {option} app", fails=True))


class Clients(Case):
    def test_docker_and_compose_build_with_either_api(self) -> None:
        services = {name: {"build": {"context": "app", "args": {"NAME": name}}} for name in "ab"}
        self.write({"compose.yaml": json.dumps({"name": "app", "services": services})})
        self.write({"app/Dockerfile": f"FROM {IMAGE}\nARG NAME=plain\nCOPY note /\nRUN echo $NAME >>/note"})
        for variable in ["", "DOCKER_BUILDKIT=1 "]:
            self.write({"app/note": variable})
            self.shell(f"{variable}docker build -t app-plain app && {variable}docker compose build")
            for name in ["a", "b", "plain"]:
                self.assertEqual(self.shell(f"docker run --rm app-{name} cat /note"), variable + name)

    def test_a_dev_container_has_its_dockerfile_and_its_feature(self) -> None:
        self.shell(f"docker load -i {TOOLS}/git.tar")
        cli = f"{TOOLS}/clients/bin/node {TOOLS}/harnesses/devcontainers/node_modules/.bin/devcontainer"
        service = {"build": ".", "command": "sleep 600", "stop_grace_period": "0s"}
        compose = {"dockerComposeFile": "compose.yaml", "service": "app", "workspaceFolder": "/"}
        config: Any
        for name, variable, config in [("a", "", {"build": {"dockerfile": "Dockerfile"}}), ("b", "DOCKER_BUILDKIT=1", compose)]:
            files = {
                "devcontainer.json": json.dumps(config | {"features": {"./greeter": {"word": name}}}),
                "compose.yaml": json.dumps({"services": {"app": service}}),
                "Dockerfile": "FROM localhost/git\nRUN echo hello >/greeting",
                "greeter/devcontainer-feature.json": json.dumps({"id": "greeter", "options": {"word": {"type": "string"}}}),
                "greeter/install.sh": "#!/bin/sh\necho $WORD >>/greeting",
            }
            self.write({f"{name}/.devcontainer/{path}": text for path, text in files.items()})
            # The CLI downloads this file unless it has a recent one.
            self.write({f"devcontainercli-{getpass.getuser()}/control-manifest.json": "{}"})
            self.shell(f"{variable} {cli} up --workspace-folder {name}")
            self.assertEqual(self.shell(f"{cli} exec --workspace-folder {name} cat /greeting"), f"hello\n{name}")


if __name__ == "__main__":
    unittest.main()
