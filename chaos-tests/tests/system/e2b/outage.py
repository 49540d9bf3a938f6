"""Tests file operations across an outage, which the caller begins and ends when this script asks."""

import io
import random
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import e2b

# More than the buffers between the client and the sandbox hold.
DATA = random.Random(0).randbytes(48 << 20)
# The caller creates this file once the process is dead.
KILLED = Path(sys.argv.pop())


def wait_for_kill() -> None:
    while not KILLED.exists():
        time.sleep(0.02)


class StalledFile(io.BytesIO):
    """Stalls halfway until the kill."""

    halfway = threading.Event()

    def read(self, size: int | None = -1) -> bytes:
        if self.tell() >= len(DATA) // 2:
            self.halfway.set()
            wait_for_kill()
        return super().read(size)


class Outage(unittest.TestCase):
    def test_file_operations_complete_and_never_mix_two_versions(self) -> None:
        box = self.enterContext(e2b.Sandbox.create())
        pool = self.enterContext(ThreadPoolExecutor(16))
        files = box.files
        generate = f"import random; open('large', 'wb').write(random.Random(0).randbytes({len(DATA)}))"
        box.commands.run(f'python3 -c "{generate}"')
        box.commands.run("cp large changed; echo text >small; touch source obsolete")
        download, changed = (iter(files.read(name, format="stream")) for name in ("large", "changed"))
        head = next(download)
        next(changed)
        box.commands.run("echo new 1<>changed")
        upload = pool.submit(files.write, "uploaded", StalledFile(DATA), use_octet_stream=True)
        self.assertTrue(StalledFile.halfway.wait(60))
        print("kill", flush=True)
        wait_for_kill()
        calls = [
            pool.submit(lambda: files.read("small") == "text\n"),
            pool.submit(files.write, "written", "text"),
            pool.submit(files.make_dir, "directory"),
            pool.submit(files.rename, "source", "moved"),
            pool.submit(lambda: files.remove("obsolete") is None),
            pool.submit(files.list, "."),
            pool.submit(files.exists, "small"),
            pool.submit(box.is_running),
        ]
        print("start", flush=True)
        self.assertTrue(head + b"".join(download) == DATA)
        self.assertRaises(Exception, b"".join, changed)  # noqa: B017
        for call in [upload, *calls]:
            self.assertTrue(call.result())
        box.commands.run("python3 -c \"assert open('large', 'rb').read() == open('uploaded', 'rb').read()\"")
        names = [entry.name for entry in files.list(".")]
        self.assertEqual(names, ["changed", "directory", "large", "moved", "small", "uploaded", "written"])


unittest.main()
