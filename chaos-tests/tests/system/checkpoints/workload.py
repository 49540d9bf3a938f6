"""Holds the kinds of state that an agent's processes have, and checks it on each request.

The response is the number of requests so far, or the name of what has not survived.
"""

import hashlib
import mmap
import multiprocessing
import os
import socket
import sqlite3
import tempfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.pool import Pool

HEAP = os.urandom(32 << 20)
DIGEST = hashlib.sha256(HEAP).digest()


def digest_of_heap() -> bytes:
    return hashlib.sha256(HEAP).digest()


class State:
    def __init__(self, workers: Pool) -> None:
        self.workers = workers
        self.requests = 0
        self.deleted = tempfile.TemporaryFile()  # noqa: SIM115
        self.deleted.write(b"deleted")
        self.shared = mmap.mmap(-1, 4096)
        self.shared.write(b"shared")
        self.semaphore = multiprocessing.get_context("spawn").Semaphore(7)
        self.sockets = socket.socketpair()
        self.sockets[0].send(b"queued")
        self.database = sqlite3.connect("/state.db", check_same_thread=False)
        self.database.execute("pragma journal_mode = wal")
        self.database.execute("create table requests (number integer)")

    def check(self) -> str:
        self.requests += 1
        # The transaction is never committed, so its rows exist only for this connection.
        self.database.execute("insert into requests values (?)", (self.requests,))
        (rows,) = self.database.execute("select count(*) from requests").fetchone()
        self.deleted.seek(0)
        checks = {
            "heap": digest_of_heap() == DIGEST,
            "worker": self.workers.apply(digest_of_heap) == DIGEST,
            "deleted file": self.deleted.read() == b"deleted",
            "shared memory": self.shared[:6] == b"shared",
            "named semaphore": self.semaphore.get_value() == 7,
            "socket": self.sockets[1].recv(6, socket.MSG_PEEK) == b"queued",
            "transaction": rows == self.requests,
        }
        return ", ".join(name for name, holds in checks.items() if not holds) or str(self.requests)


def main() -> None:
    state = State(multiprocessing.get_context("fork").Pool(2))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + state.check().encode())

    # Bound to the pod's address, which changes with every restore.
    ThreadingHTTPServer((socket.gethostname(), 8080), Handler).serve_forever()


main()
