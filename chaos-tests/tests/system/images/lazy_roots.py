"""Writes random image layers, or prints what system calls report about a container of that image.

Usage: lazy_roots.py layers SEED | lazy_roots.py probe SEED PID
"""

import errno
import hashlib
import io
import mmap
import os
import random
import stat
import sys
import tarfile
from collections.abc import Callable

NAMES = ["a", "b", "c", "d", "é ✓"]
# The times in the image are before this one, and those of changes are after it.
LAST_TIME = 1_600_000_000


def random_path(rng: random.Random) -> str:
    return "/".join(["tree", *rng.choices(NAMES, k=rng.randint(1, 3))])


def write_layer(rng: random.Random, name: str, lower: set[str]) -> set[str]:
    """Returns the layer's directories. `lower` has those of the previous one."""
    directories = set()
    kinds = [tarfile.REGTYPE] * 5 + [tarfile.LNKTYPE, tarfile.SYMTYPE, tarfile.FIFOTYPE]
    files: list[str] = []
    with tarfile.open(name, "w", format=tarfile.PAX_FORMAT) as layer:

        def add(path: str, kind: bytes) -> None:
            member = tarfile.TarInfo(path)
            member.type, member.mtime = kind, rng.randrange(4 * LAST_TIME) / 4
            member.mode = rng.choice([0o644, 0o755, 0o4711, 0o2775, 0o1777, 0])
            member.uid, member.gid = rng.choices([0, 7, 70_000], k=2)
            data = b""
            if kind == tarfile.REGTYPE and ".wh." not in path:
                parts = [b"", b"equal", rng.randbytes(5_000), bytes(300_000)]
                data = b"".join(rng.choices(parts, k=rng.randrange(3)))
                files.append(path)
            elif kind == tarfile.LNKTYPE:
                if not files:
                    return
                member.linkname = rng.choice(files)
            elif kind == tarfile.SYMTYPE:
                member.linkname = rng.choice(NAMES)
            if kind in (tarfile.REGTYPE, tarfile.DIRTYPE) and rng.random() < 0.3:
                member.pax_headers = {"SCHILY.xattr.user.note": name}
            member.size = len(data)
            layer.addfile(member, io.BytesIO(data))

        def fill(directory: str, depth: int, is_merged: bool) -> None:
            add(directory, tarfile.DIRTYPE)
            directories.add(directory)
            is_merged &= directory in lower
            if depth > 0 and rng.random() < 0.15:
                add(f"{directory}/.wh..wh..opq", tarfile.REGTYPE)
                is_merged = False
            for child in rng.sample(NAMES, 4):
                if depth < 2 and rng.random() < 0.8 - 0.2 * depth:
                    fill(f"{directory}/{child}", depth + 1, is_merged)
                elif is_merged and rng.random() < 0.2:
                    add(f"{directory}/.wh.{child}", tarfile.REGTYPE)
                else:
                    add(f"{directory}/{child}", rng.choice(kinds))

        fill("tree", 0, True)
    return directories


def describe(directory: str, identities: dict[tuple[float, float], str]) -> None:
    for entry in sorted(os.scandir(directory), key=lambda entry: entry.name):
        path, found = entry.path, os.lstat(entry.path)
        facts = {
            "mode": stat.filemode(found.st_mode),
            "owner": (found.st_uid, found.st_gid),
            "time": min(found.st_mtime_ns, LAST_TIME * 10**9),
            "block size": found.st_blksize,
            "on the root's device": found.st_dev == os.stat("/").st_dev,
            "listed with its inode": entry.inode() == found.st_ino,
            # JavaScript programs get these numbers as doubles.
            "first link": identities.setdefault((float(found.st_dev), float(found.st_ino)), path),
            "xattrs": {
                name: os.getxattr(path, name, follow_symlinks=False)
                for name in sorted(os.listxattr(path, follow_symlinks=False))
            },
        }
        if not entry.is_dir(follow_symlinks=False):
            facts |= {"size": found.st_size, "links": found.st_nlink}
        if entry.is_symlink():
            facts["target"] = os.readlink(path)
        elif entry.is_file() and found.st_size:
            with open(path, "rb") as file:
                mapped = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
                facts["content"] = [hashlib.sha1(data).hexdigest() for data in (file.read(), mapped)]
        print(path, facts)
        if entry.is_dir(follow_symlinks=False):
            describe(path, identities)


def change(rng: random.Random) -> None:
    first, second = random_path(rng), random_path(rng)

    def append() -> None:
        file = os.open(first, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK)
        os.write(file, b"more")
        os.close(file)

    operations: dict[str, Callable[[], None]] = {
        "append": append,
        "chmod": lambda: os.chmod(first, 0o600),
        "chown": lambda: os.lchown(first, 5, 6),
        "link": lambda: os.link(first, second, follow_symlinks=False),
        "mkdir": lambda: os.mkdir(first),
        "rename": lambda: os.rename(first, second),
        "rmdir": lambda: os.rmdir(first),
        "setxattr": lambda: os.setxattr(first, "user.new", b"1"),
        "truncate": lambda: os.truncate(first, 3),
        "unlink": lambda: os.unlink(first),
    }
    name = rng.choice(list(operations))
    before = os.path.lexists(first) and os.lstat(first).st_ino
    try:
        operations[name]()
        result = "ok"
    except OSError as error:
        result = errno.errorcode[error.errno or 0]
    is_same = os.path.lexists(first) and os.lstat(first).st_ino == before
    print(name, first, second, result, "keeps its inode" if is_same else "")


def main() -> None:
    rng = random.Random(sys.argv[2])
    if sys.argv[1] == "layers":
        lower: set[str] = set()
        for name in ["1.tar", "2.tar", "3.tar"]:
            lower = write_layer(rng, name, lower)
        return
    os.chroot(f"/proc/{sys.argv[3]}/root")
    os.chdir("/")
    for _ in range(4):
        describe("tree", {})
        for _ in range(50):
            change(rng)
    describe("tree", {})


main()
