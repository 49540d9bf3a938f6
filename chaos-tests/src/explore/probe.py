"""The programs that `boss-chaos explore` runs in sandboxes, and the report of a sandbox's state.

Each program keeps a random token and a count in memory. It listens on loopback, and checks itself for each connection.
"""

import json
import os
import socket
import sys
from collections.abc import Callable

DIRECTORIES = ["/work", "/data", "/scratch"]
PORTS = {"counter": 7001, "sqlite": 7002, "socket": 7003, "shell": 7004, "sleeper": 7005, "multipath": 7006}
IPPROTO_MPTCP = 262

# Returns what is wrong, or an empty string. Its argument is the number of checks so far, including this one.
Check = Callable[[int], str]


def counter(_token: str, _variant: str) -> Check:
    return lambda _count: ""


def sqlite(token: str, directory: str) -> Check:
    import sqlite3

    path = f"{directory}/.{token}.db"
    first = sqlite3.connect(path, isolation_level=None)
    first.execute("pragma journal_mode = wal")
    first.execute("create table commits (number)")

    def check(count: int) -> str:
        # Connection pools open and close connections all the time.
        second = sqlite3.connect(path)
        second.execute("select count(*) from commits").fetchall()
        second.close()
        first.execute("insert into commits values (?)", (count,))
        with os.popen(f"python3 -S /probe.py rows {path}") as reader:
            rows = reader.read().strip()
        return "" if rows == str(count) else "another process does not see every commit"

    return check


def unix_socket(token: str, variant: str) -> Check:
    path = f"/work/.{token}.socket"
    server = socket.socket(socket.AF_UNIX)
    server.bind(f"{path}.new" if variant == "renamed" else path)
    server.listen()
    if variant == "renamed":
        os.rename(f"{path}.new", path)

    def check(_count: int) -> str:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(path)
            server.accept()[0].close()
        return ""

    return check


def shell(_token: str, _variant: str) -> Check:
    os.makedirs("/work/build", exist_ok=True)
    os.chdir("/work/build")
    return lambda _count: ""


def sleeper(_token: str, _variant: str) -> Check:
    child = os.fork()
    if child == 0:
        import ctypes

        # Unlike time.sleep, this does not continue after an interruption.
        ctypes.CDLL(None).sleep(86_400)
        os._exit(0)

    def check(_count: int) -> str:
        with open(f"/proc/{child}/stat") as stat:
            return "sleep(3) has returned early" if stat.read().split()[2] == "Z" else ""

    return check


def listen(name: str) -> socket.socket:
    try:
        # Go's servers ask for Multipath TCP, and fall back to TCP.
        server = socket.socket(proto=IPPROTO_MPTCP if name == "multipath" else 0)
    except OSError:
        server = socket.socket()
    server.bind(("127.0.0.1", PORTS[name]))
    server.listen()
    return server


def serve(name: str, variant: str = "") -> None:
    token = os.urandom(4).hex()
    programs = {"sqlite": sqlite, "socket": unix_socket, "shell": shell, "sleeper": sleeper}
    check = programs.get(name, counter)(token, variant)
    server = listen(name)
    count = 0
    while True:
        with server.accept()[0] as connection:
            count += 1
            try:
                problem = check(count)
            except Exception as error:  # noqa: BLE001 (any error is a finding)
                problem = repr(error)
            connection.sendall(json.dumps({"token": token, "count": count, "problem": problem}).encode())


def write(path: str, token: str, kib: str) -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    # Random bytes, because snapshots compress. Their sum shows damage.
    content = os.urandom(int(kib) * 1024)
    with open(path, "wb") as file:
        file.write(f"{token} {len(content)} {sum(content[::509])}\n".encode() + content)
        file.flush()
        os.fsync(file.fileno())


def read(path: str) -> str:
    with open(path, "rb") as file:
        token, *checks = file.readline().decode(errors="replace").split() or [""]
        content = file.read()
    return token if checks == [str(len(content)), str(sum(content[::509]))] else "damaged"


def ask(port: int) -> object:
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
            return json.loads(connection.makefile().read())
    except (ConnectionError, ValueError):
        return None


def call(port: str) -> None:
    with socket.create_connection(("127.0.0.1", int(port)), timeout=20) as connection:
        connection.shutdown(socket.SHUT_WR)
        print(connection.makefile("rb").read())


def charged_bytes() -> int | None:
    for path in ["/sys/fs/cgroup/memory.current", "/sys/fs/cgroup/memory/memory.usage_in_bytes"]:
        if os.path.exists(path):
            with open(path) as file:
                return int(file.read())
    return None


def report() -> None:
    paths = [f"{parent}/{name}" for top in DIRECTORIES for parent, _, names in os.walk(top) for name in names if name[0] != "."]
    answers = {name: ask(port) for name, port in PORTS.items()}
    state = {
        "files": {path: read(path) for path in paths},
        "programs": {name: answer for name, answer in answers.items() if answer},
        "tmpfs_bytes": sum(os.path.getsize(path) for path in paths if path.startswith("/scratch/")),
        "charged_bytes": charged_bytes(),
    }
    print(json.dumps(state))


def rows(path: str) -> None:
    import sqlite3

    print(*sqlite3.connect(path).execute("select count(*) from commits").fetchone())


if __name__ == "__main__":
    commands: dict[str, Callable[..., None]] = {"serve": serve, "write": write, "report": report, "rows": rows, "call": call}
    commands[sys.argv[1]](*sys.argv[2:])
