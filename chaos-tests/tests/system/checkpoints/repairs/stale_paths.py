"""Holds files and sockets whose paths have changed since they were opened, below each argument.

The response to a connection to port 8080 is "intact", or the names of what has not survived.
"""

import ctypes
import mmap
import os
import shutil
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

Checks = dict[str, Callable[[], bool]]
LIBC = ctypes.CDLL(None)
IN_MODIFY = 2
IPPROTO_MPTCP = 262


def create(path: str, text: str = "old") -> int:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)
    return os.open(path, os.O_RDWR)


def sleep_in(directory: str, program: str = "sleep") -> Callable[[], bool]:
    os.makedirs(directory, exist_ok=True)
    child = subprocess.Popen([program, "600"], cwd=directory)
    return lambda: child.poll() is None


def directories() -> Checks:
    names = ["full", "empty", "file", "gone/below", "link/below", "renamed/below"]
    checks = {name: sleep_in(name) for name in names}
    opened = os.open("empty", os.O_RDONLY)
    for name in ["full", "empty", "file", "gone", "link"]:
        shutil.rmtree(name)
    os.close(create("full/new"))
    os.mkdir("empty")
    os.close(create("file"))
    os.symlink("/etc", "link")
    os.rename("renamed", "elsewhere")
    return checks | {"open directory": lambda: os.listdir(opened) == []}


def files() -> Checks:
    names = ["replaced", "parent/file", "linked/file", "moved/file", "n" * 255]
    opened = {name: create(name) for name in names}
    mapped = mmap.mmap(opened["parent/file"], 3)
    os.mkfifo("parent/fifo")
    fifo = os.open("parent/fifo", os.O_RDWR | os.O_NONBLOCK)
    shutil.rmtree("parent")
    os.close(create("parent"))
    shutil.rmtree("linked")
    os.symlink("/dev", "linked")
    os.close(create("next", "new"))
    os.rename("next", "replaced")
    os.rename("moved", "arrived")
    os.remove(names[-1])
    checks: Checks = {name: partial(lambda file: os.pread(file, 9, 0) == b"old", file) for name, file in opened.items()}
    checks["mapped"] = lambda: mapped[:] == b"old"
    checks["fifo"] = lambda: os.write(fifo, b"x") == 1 and os.read(fifo, 9) == b"x"
    return checks


def executable() -> Checks:
    os.mkdir("/programs")
    shutil.copy(shutil.which("sleep") or "", "/programs/sleep")
    is_running = sleep_in("/", "/programs/sleep")
    shutil.rmtree("/programs")
    os.close(create("/programs"))
    return {"executable": is_running}


def watch(path: str) -> Checks:
    file = create(f"{path}.old")
    events = LIBC.inotify_init1(os.O_NONBLOCK)
    LIBC.inotify_add_watch(events, f"{path}.old".encode(), IN_MODIFY)
    os.rename(f"{path}.old", path)
    return {path: lambda: os.pwrite(file, b"x", 0) == 1 and bool(os.read(events, 256))}


def bind(path: str, final_path: str, kind: int = socket.SOCK_STREAM) -> Callable[[], bool]:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    server = socket.socket(socket.AF_UNIX, kind)
    server.bind(path)
    server.settimeout(5)
    if kind == socket.SOCK_STREAM:
        server.listen()

    def is_reachable() -> bool:
        with socket.socket(socket.AF_UNIX, kind) as client:
            client.connect(final_path)
            client.send(b"x")
            return (server.accept()[0] if kind == socket.SOCK_STREAM else server).recv(1) == b"x"

    return is_reachable


def sockets(base: str) -> Checks:
    checks = {
        "renamed socket": bind(f"{base}/s.new", f"{base}/s"),
        "datagram socket": bind(f"{base}/d.new", f"{base}/d", socket.SOCK_DGRAM),
        "linked socket": bind(f"{base}/l.new", f"{base}/l"),
        "socket in a moved directory": bind(f"{base}/run.new/s", f"{base}/run/s"),
        "relative socket": bind("relative", f"{base}/relative"),
    }
    client = socket.socket(socket.AF_UNIX)
    listener = socket.create_server(f"{base}/c.new", family=socket.AF_UNIX)
    client.connect(f"{base}/c.new")
    accepted = listener.accept()[0]
    for name in ["s", "d", "c", "run"]:
        os.rename(f"{name}.new", name)
    os.symlink("nowhere", "c.new")
    os.link("l.new", "l")
    os.remove("l.new")
    unreachable = [bind(f"{base}/{name}", "") for name in ["twice", "covered", "lost/s"]] + [bind("lost/r", "")]
    os.remove("twice")
    checks["second socket"] = bind(f"{base}/twice", f"{base}/twice")
    os.remove("covered")
    os.symlink("nowhere", "covered")
    shutil.rmtree("lost")
    os.close(create("lost"))
    checks["connection"] = lambda: client.send(b"x") == 1 and accepted.recv(1) == b"x"
    checks["unreachable sockets"] = lambda: bool(unreachable) and listener.fileno() > 0
    return checks


def listing(base: str) -> Checks:
    def entries() -> set[tuple[Path, int]]:
        return {(path, stat.S_IFMT(path.lstat().st_mode)) for path in Path(base).rglob("*")}

    before = entries()
    return {"listing": lambda: entries() == before}


def waits() -> Checks:
    calls = {"usleep": lambda: LIBC.usleep(900_000_000), "sleep": lambda: LIBC.sleep(900), "poll": lambda: LIBC.poll(None, 0, -1)}
    threads = {name: threading.Thread(target=call) for name, call in calls.items()}
    for thread in threads.values():
        thread.start()
    return {name: thread.is_alive for name, thread in threads.items()}


def slow_reader() -> Checks:
    """The sender has more data than the receiver has room for."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sender = socket.create_connection(listener.getsockname())
        receiver = listener.accept()[0]
    sender.setblocking(False)
    receiver.settimeout(30)

    def fill() -> int:
        sent = 0
        try:
            while True:
                sent += sender.send(bytes(1 << 16))
        except BlockingIOError:
            return sent

    pending = fill()

    def is_delivered() -> bool:
        nonlocal pending
        while pending and (data := receiver.recv(pending)):
            pending -= len(data)
        is_complete = pending == 0
        pending = fill()
        return is_complete

    return {"unsent data": is_delivered}


def protection_key() -> Checks:
    """Like V8, it uses a key if it gets one. The result of a failure, -1, stands for no key."""
    key = LIBC.pkey_alloc(0, 0)
    page = ctypes.c_char.from_buffer(mmap.mmap(-1, mmap.PAGESIZE))
    return {"protection key": lambda: LIBC.pkey_mprotect(ctypes.byref(page), mmap.PAGESIZE, mmap.PROT_READ, key) == 0}


def holds(check: Callable[[], bool]) -> bool:
    try:
        return check()
    except OSError:
        return False


def main() -> None:
    checks = executable() | watch("/watched") | waits() | slow_reader() | protection_key()
    for base in sys.argv[1:]:
        os.makedirs(base, exist_ok=True)
        os.chdir(base)
        found = directories() | files() | watch("watched") | sockets(base) | listing(base)
        checks |= {f"{base}: {name}": check for name, check in found.items()}
    os.chdir("/")
    # Go listens like this.
    try:
        server = socket.socket(proto=IPPROTO_MPTCP)
    except OSError:
        server = socket.socket()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind(("", 8080))
    server.listen()
    while True:
        with server.accept()[0] as connection:
            lost = [name for name, check in checks.items() if not holds(check)]
            connection.send((", ".join(lost) or "intact").encode())


main()
