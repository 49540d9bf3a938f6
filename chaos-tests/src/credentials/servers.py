"""The servers outside the cluster: DNS for *.test, HTTPS, and an HTTP and SOCKS proxy.

The arguments are the addresses of this host and of nginx.test.
"""

import base64
import hashlib
import http.server
import json
import os
import queue
import select
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
from pathlib import Path

ADDRESS, NGINX = sys.argv[1:]
LOGIN = "Basic " + base64.b64encode(b"user:the-first-real-value").decode()
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
TLS.load_cert_chain("server.pem")
answered: set[bytes] = set()
tunnels: list[str] = []
next_event = threading.Semaphore(0)
upload_states: queue.Queue[bytes] = queue.Queue()


class Dns(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        query, server = self.request
        end = query.index(0, 12)
        name, is_v4 = query[12:end], query[end + 2] == 1
        # Like a CDN, once.test does not repeat its first answer.
        is_elsewhere = name == b"\5nginx\4test" or (name == b"\4once\4test" and name in answered)
        record = b""
        if is_v4 and name.endswith(b"\4test"):
            answered.add(name)
            record = b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4" + socket.inet_aton(NGINX if is_elsewhere else ADDRESS)
        header = query[:2] + b"\x81\x80\0\1\0" + bytes([bool(record)]) + bytes(4)
        server.sendto(header + query[12 : end + 5] + record, self.client_address)


class Https(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self) -> None:
        self.request = TLS.wrap_socket(self.request, server_side=True)
        super().setup()

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle_expect_100(self) -> bool:
        if self.path != "/too-large":
            return super().handle_expect_100()
        self.reply(413, b"", {"Connection": "close"})
        return False

    def reply(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in ({"Content-Length": str(len(body))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def read_body(self) -> bytes:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while "Transfer-Encoding" in self.headers:
            chunk = self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]
            if not chunk:
                break
            body += chunk
        return body

    def do_GET(self) -> None:
        if self.path == "/upload":
            self.upload()
            return
        body = self.read_body()
        authorization = self.headers.get("Authorization", "")
        if self.path.startswith("/private/"):
            self.private(authorization, body)
        elif self.path == "/redirect":
            self.reply(302, b"", {"Location": "https://other.test/", "Echo": authorization})
        elif self.path == "/head":
            lines = "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())
            self.wfile.write(f"HTTP/1.1 200 Fine\r\ncontent-LENGTH: {len(lines)}\r\nConnection: close\r\n\r\n{lines}".encode())
        elif self.path == "/events":
            self.reply(200, b"first\n", {"Content-Length": "13"})
            next_event.acquire()
            self.wfile.write(b"second\n")
        elif self.path == "/next-event":
            next_event.release()
            self.reply(200, b"", {})
        elif self.path == "/upload-state":
            self.reply(200, upload_states.get(), {})
        elif self.path == "/trailer":
            head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: echo\r\n\r\n"
            self.wfile.write(f"{head}0\r\necho: {authorization}\r\n\r\n".encode())
        elif self.path == "/gigabyte":
            self.reply(200, b"", {"Content-Length": str(1 << 30)})
            for _ in range(1 << 10):
                self.wfile.write(bytes(1 << 20))
        elif self.headers.get("Upgrade") == "websocket":
            self.websocket(authorization)
        else:
            headers = {name.lower(): value for name, value in self.headers.items()}
            self.reply(200, json.dumps(headers | {"body": body.decode(), "tunnels": " ".join(tunnels)}).encode(), {})

    do_POST = do_PUT = do_GET

    def upload(self) -> None:
        """Responds at once, as a streaming API does, and reports how the request's body ends."""
        self.reply(200, b"", {"Content-Length": "1"})
        self.close_connection = True
        upload_states.put(b"started")
        try:
            upload_states.put(b"complete: " + self.read_body())
        except (OSError, ValueError):
            upload_states.put(b"aborted")

    def websocket(self, message: str) -> None:
        key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        accept = base64.b64encode(hashlib.sha1(key.encode()).digest()).decode()
        self.reply(101, b"", {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Accept": accept})
        self.rfile.read(4 + (self.rfile.read(2)[1] & 0x7F))
        self.wfile.write(bytes([0x81, len(message)]) + message.encode())
        self.close_connection = True

    def private(self, authorization: str, body: bytes) -> None:
        """Serves a git repository and uploaded files to clients that have the real value."""
        file = Path("uploaded-" + Path(self.path).name)
        if authorization not in (LOGIN, "Bearer the-first-real-value"):
            self.reply(401, b"", {"WWW-Authenticate": 'Basic realm="test"'})
        elif ".git/" in self.path:
            self.git(body)
        elif self.command == "PUT":
            file.write_bytes(body)
            self.reply(200, b"", {})
        else:
            self.reply(200, file.read_bytes(), {})

    def git(self, body: bytes) -> None:
        subprocess.run(["git", "init", "-q", "--bare", "-b", "main", "private/repo.git"], check=True)
        path, _, query = self.path.partition("?")
        variables = {
            "GIT_PROJECT_ROOT": os.getcwd(),
            "GIT_HTTP_EXPORT_ALL": "1",
            "REMOTE_USER": "user",
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "REQUEST_METHOD": self.command,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
        }
        output = subprocess.check_output(["git", "http-backend"], input=body, env=os.environ | variables)
        head, _, content = output.partition(b"\r\n\r\n")
        self.reply(200, content, dict(line.split(": ", 1) for line in head.decode().splitlines()))


class Proxy(socketserver.StreamRequestHandler):
    """Records each tunnel's target, and connects all of them to the HTTPS server."""

    def handle(self) -> None:
        reply = self.socks() if self.rfile.read(1) == b"\5" else self.http()
        self.wfile.write(reply)
        with socket.create_connection((ADDRESS, 443)) as server:
            peers = {server: self.connection, self.connection: server}
            while data := (ready := select.select(list(peers), [], [])[0][0]).recv(65536):
                peers[ready].sendall(data)

    def field(self) -> bytes:
        return self.rfile.read(self.rfile.read(1)[0])

    def socks(self) -> bytes:
        assert 2 in self.field()
        self.wfile.write(b"\5\2")
        assert (self.rfile.read(1), self.field(), self.field()) == (b"\1", b"user", b"the-first-real-value")
        self.wfile.write(b"\1\0")
        assert self.rfile.read(4) == b"\5\1\0\3"
        tunnels.append(f"socks5:{self.field().decode()}:{int.from_bytes(self.rfile.read(2), 'big')}")
        return b"\5\0\0\1" + bytes(6)

    def http(self) -> bytes:
        lines = list(iter(lambda: self.rfile.readline().decode().strip(), ""))
        assert f"Proxy-Authorization: {LOGIN}" in lines
        tunnels.append(f"http:{lines[0].split()[1]}")
        return b"HTTP/1.1 200 OK\r\n\r\n"


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 128

    def handle_error(self, request: object, client_address: object) -> None:
        # Clients disconnect at any time.
        if not isinstance(sys.exc_info()[1], OSError):
            sys.excepthook(*sys.exc_info())  # type: ignore[arg-type]


for listener in (socketserver.UDPServer((ADDRESS, 53), Dns), Server((ADDRESS, 1080), Proxy)):
    threading.Thread(target=listener.serve_forever).start()
Server((ADDRESS, 443), Https).serve_forever()
