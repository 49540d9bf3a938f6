"""Servers that stand for the internet, in the test's own network and mount namespaces. `ON_NODE` enters the node's network."""

import contextlib
import http.server
import json
import os
import socket
import socketserver
import ssl
import struct
import subprocess
import threading
from pathlib import Path

A, B, V6 = "203.0.113.10", "203.0.113.11", "2001:db8::10"
ECHO, DOWNLOAD, UPLOAD, SOCKS = 7, 8, 9, 1080
PAYLOAD_BYTES = 500_000
NAMES = {b"\1a\4test": A, b"\1b\4test": B}
# The user name and password of each SOCKS connection.
logins: list[tuple[bytes, bytes]] = []

SETUP = f"""
$ON_NODE ip link add uplink type veth peer outside netns $PPID
for address in {A}/24 {B}/24 '{V6}/64 nodad'; do ip address add $address dev outside; done
for address in 203.0.113.1/24 '2001:db8::1/64 nodad' 'fe80::2/64 nodad'; do $ON_NODE ip address add $address dev uplink; done
ip link set outside up
$ON_NODE ip link set uplink up
echo nameserver {A} >resolv.conf
mount --bind resolv.conf /etc/resolv.conf
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
$new -subj /CN=ca -keyout ca.key -out ca.crt
$new -subj /CN=server -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt -addext basicConstraints=CA:false -addext subjectAltName=DNS:a.test,DNS:b.test
mount --bind ca.crt "${{SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}}"
"""


class Server(socketserver.ThreadingTCPServer):
    address_family = socket.AF_INET6
    daemon_threads = True


class Dns(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        query = self.rfile.read()
        name, _, rest = query[12:].partition(b"\0")
        address = NAMES.get(name)
        answer = struct.pack("!3HIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(address) if address and rest[1] == 1 else b""
        header = struct.pack("!5H", 0x8180 if address else 0x8183, 1, bool(answer), 0, 0)
        self.wfile.write(query[:2] + header + name + b"\0" + rest[:4] + answer)


class Echo(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            for line in self.rfile:
                self.wfile.write(line)


class Download(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(bytes(PAYLOAD_BYTES))


class Upload(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(b"%d" % len(self.rfile.read(PAYLOAD_BYTES)))


class Socks(Echo):
    """Requires a login, and then acts as the echo server that the client asks for."""

    def handle(self) -> None:
        read = self.rfile.read
        read(read(2)[1])
        self.wfile.write(b"\5\2")
        logins.append((read(read(2)[1]), read(read(1)[0])))
        self.wfile.write(b"\1\0")
        read((read(1)[0] if read(4)[3] == 3 else 4) + 2)
        self.wfile.write(b"\5\0\0\1" + bytes(6))
        super().handle()


class Headers(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps({name.lower(): value for name, value in self.headers.items()}).encode()
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


def start(directory: Path) -> None:
    assert os.environ["ON_NODE"]
    subprocess.run(["sh", "-ec", SETUP], cwd=directory, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "tls.crt", directory / "tls.key")
    https = Server(("::", 443), Headers)
    https.socket = context.wrap_socket(https.socket, server_side=True)
    plain = [Server(("::", port), handler) for port, handler in [(ECHO, Echo), (DOWNLOAD, Download), (UPLOAD, Upload), (SOCKS, Socks)]]
    for server in [https, socketserver.UDPServer((A, 53), Dns), *plain]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
