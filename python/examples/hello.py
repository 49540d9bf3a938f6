"""Runs commands in a sandbox. Usage: hello.py [IMAGE]"""

import sys

from boss_sdk import Sandbox

image = sys.argv[1] if len(sys.argv) > 1 else "busybox"

with Sandbox(image, expires="10m") as box:
    print(box.run("echo $((6 * 7))").stdout, end="")
    print("exit code", box.run("exit 3").exit_code)
