"""Copies of directories, on a real cluster and from crafted archives. The system test `python::` runs this."""

import asyncio
import contextlib
import os
import tarfile
import tempfile
import unittest
from pathlib import Path

import boss_sdk as boss
from boss_sdk._archive import Unpacker

END = bytes(1024)


def header(name: str, kind: bytes = tarfile.REGTYPE, link: object = "", size: int = 0) -> bytes:
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname, entry.size, entry.mode = kind, str(link), size, 0o6755
    return entry.tobuf(tarfile.GNU_FORMAT)


def describe(root: Path) -> dict[Path, object]:
    def content(path: Path) -> object:
        if path.is_symlink():
            return path.readlink()
        info = path.stat()
        return path.is_dir() or (hash(path.read_bytes()), info.st_mode & 0o700, int(info.st_mtime), info.st_nlink)

    return {path.relative_to(root): content(path) for path in root.rglob("*")}


class Directories(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.outside = self.root / "outside"
        self.outside.write_text("kept")
        self.target = self.root / "target"
        self.target.mkdir()

    def extract(self, archive: bytes) -> None:
        with contextlib.closing(Unpacker(str(self.target))) as unpacker:
            unpacker.write(archive)
            unpacker.finish()

    def test_a_directory_is_uploaded_and_downloaded(self) -> None:
        source = self.root / "source"
        deep = source / ("é" * 100)
        (deep / "empty").mkdir(parents=True)
        (deep / "large").write_bytes(os.urandom((3 << 20) + 1))
        (source / "script").touch(0o755)
        os.utime(source / "script", (0, -1000))
        (source / "hard").hardlink_to(deep / "large")
        (source / "soft").symlink_to(f"{deep.name}/large")
        expected = describe(source)
        os.mkfifo(source / "skipped")
        box = self.enterContext(boss.Sandbox("localhost/shell:latest", network="none"))
        box.files.upload_dir(source, "/new/project")
        box.files.download_dir("/new/project", self.target)
        self.assertEqual(describe(self.target), expected)

        async def copy_again() -> None:
            async with boss.AsyncClient() as client:
                files = (await boss.AsyncSandbox.get(box.name, client=client)).files
                await files.upload_dir(source, "/new/project")
                await files.download_dir("/new/project", self.target)
                with self.assertRaises(boss.NoSuchFile):
                    await files._pod.retry(lambda: files._operate("PACK", "/missing"))
                with self.assertRaisesRegex(boss.ApiError, "start.owner"):
                    await files._pod.retry(lambda: files._operate("UNPACK", "/new", owner="1"))

        (self.target / "script").write_text("changed")
        asyncio.run(copy_again())
        self.assertEqual(describe(self.target), expected)
        self.assertRaises(FileNotFoundError, box.files.upload_dir, self.root / "missing", "/missing")
        self.assertRaises(boss.NoSuchFile, box.files.download_dir, "/missing", self.target)
        self.assertRaises(boss.FileError, box.files.download_dir, "/new/project/script", self.target)
        self.assertRaises(boss.FileError, box.files.upload_dir, source, "/new/project/script")

    def test_an_invalid_archive_is_rejected_and_writes_nothing_outside(self) -> None:
        link = header("link", tarfile.SYMTYPE, self.root)
        archives = {
            "parent": header("../outside"),
            "absolute": header(str(self.outside)),
            "below a link": link + header("link", tarfile.DIRTYPE) + header("link/outside"),
            "hard link to the parent": header("hard", tarfile.LNKTYPE, "../outside"),
            "hard link below a link": link + header("hard", tarfile.LNKTYPE, "link/outside"),
            "hard link to a link": header("link", tarfile.SYMTYPE, self.outside) + header("hard", tarfile.LNKTYPE, "link"),
            "replaces the directory": header(".", tarfile.SYMTYPE, self.root),
            "special file": header("pipe", tarfile.FIFOTYPE),
            "huge name": header("name", tarfile.GNUTYPE_LONGNAME, size=1 << 40),
            "truncated": header("partial", size=1 << 20),
            "not an archive": b"x" * 512,
        }
        for name, archive in archives.items():
            with self.subTest(name):
                self.assertRaises(boss.FileError, self.extract, archive + END)
                self.assertEqual(self.outside.read_text(), "kept")
                self.assertEqual(sorted(os.listdir(self.root)), ["outside", "target"])
                self.assertLessEqual(set(os.listdir(self.target)), {"link"})

    def test_a_file_replaces_a_link_and_loses_its_setuid_bit(self) -> None:
        self.extract(header("file", tarfile.SYMTYPE, self.outside) + header("file") + END)
        self.assertEqual(self.outside.read_text(), "kept")
        self.assertEqual((self.target / "file").lstat().st_mode & 0o177700, 0o100700)


if __name__ == "__main__":
    unittest.main()
