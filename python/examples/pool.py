"""Keeps two sandboxes ready, and claims one for a user. Usage: pool.py [IMAGE]"""

import sys

from boss_sdk import Client, Sandbox

image = sys.argv[1] if len(sys.argv) > 1 else "busybox"

with Client() as client:
    Sandbox.create_pool("example", 2, image, client=client)
    try:
        with Sandbox(pool="example", env={"WHO": "ann"}, expires="5m", client=client) as box:
            print(box.run("echo hello $WHO").stdout, end="")
    finally:
        client.delete_pool("example")
