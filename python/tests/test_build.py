"""Image builds on a real cluster. The system test `python::` runs this."""

import os
import tempfile
import unittest
from pathlib import Path

import boss_sdk as boss

BASE = "FROM localhost/shell:latest\n"


class Builds(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.client = self.enterContext(boss.Client())

    def test_a_sandbox_runs_the_built_image_without_its_ignored_files(self) -> None:
        content = os.urandom(200_000)
        (self.root / "logs").mkdir()
        for name in ["logs/keep", "logs/drop", "a.tmp"]:
            (self.root / name).write_bytes(content)
        (self.root / "empty").touch()
        (self.root / ".dockerignore").write_text("logs/\r\n!**/keep\r\n*.t[l-n]?\r\n")
        step = "RUN --mount=type=secret,id=key,env=KEY echo $WHO ${#KEY} * logs/*"
        (self.root / "Dockerfile").write_text(f"{BASE}ARG WHO\nWORKDIR /app\nCOPY . .\n{step}")
        output = bytearray()
        self.client.build(self.root, "app", build_args={"WHO": "ann"}, secrets={"key": "hunter2"}, on_output=output.extend)
        self.assertEqual(output, b"ann 7 Dockerfile empty logs logs/keep\n")
        with boss.Sandbox("app") as sandbox:
            self.assertEqual(sandbox.files.read("/app/logs/keep"), content)

    def test_a_failure_has_its_line_its_output_and_an_image_to_debug(self) -> None:
        (self.root / "Dockerfile").write_text(f"{BASE}RUN echo half >/done; echo why; exit 3")
        with self.assertRaises(boss.BuildFailed) as raised:
            self.client.build(self.root)
        self.assertEqual((raised.exception.line, raised.exception.output), (2, "why\n"))
        with boss.Sandbox(raised.exception.debug_image) as sandbox:
            self.assertEqual(sandbox.files.read("/done"), b"half\n")
        (self.root / "Dockerfile").write_text(f"{BASE}\nRUNN true")
        self.assertRaisesRegex(boss.BuildFailed, "line 3", self.client.build, self.root)


if __name__ == "__main__":
    unittest.main()
