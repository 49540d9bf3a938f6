"""Tests networks, mounts and events, Compose and Testcontainers. They also pass against dockerd."""

import io
import subprocess
import tarfile
import tempfile
import unittest
import urllib.request
from pathlib import Path
from typing import Any

import docker
from docker.errors import APIError

IMAGE = "localhost/shell"
client = docker.from_env()


def run(script: str, **options: Any) -> str:
    container = client.containers.run(IMAGE, ["sh", "-ec", script], detach=True, **options)
    container.wait()
    output = str(container.logs().decode())
    container.remove(v=True)
    return output.strip()


def reaches(container: Any, host: str, seconds: int = 30) -> bool:
    return bool(container.exec_run(f"busybox nc -w {seconds} {host} 80 -e busybox true").exit_code == 0)


def compose(project: str, *args: str) -> str:
    file = str(Path(__file__).with_name("compose.yaml"))
    command = ["docker", "compose", "--progress", "quiet", "-f", file, "-p", project, *args]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True).strip()


def fetch(address: str) -> str:
    with urllib.request.urlopen(f"http://{address}") as response:
        return str(response.read().decode().strip())


class Basics(unittest.TestCase):
    def server(self, **options: Any) -> Any:
        container = client.containers.run(IMAGE, "sleep 600", detach=True, **options)
        self.addCleanup(container.remove, force=True)
        # httpd listens before it detaches.
        self.assertEqual(container.exec_run("busybox httpd").exit_code, 0)
        container.reload()
        return container

    def test_an_archive_for_a_new_container_gets_its_user_or_keeps_its_owners(self) -> None:
        """Compose delivers a secret with a uid in this way."""
        archive, entry = io.BytesIO(), tarfile.TarInfo("bin/secrets/password")
        entry.mode, entry.uid, entry.gid = 0o400, 7, 8
        with tarfile.open(fileobj=archive, mode="w") as tar:
            tar.addfile(entry)
        for user, expected in ("1000:1001", "1000:1001 400"), ("", "7:8 400"):
            container = client.containers.create(IMAGE, ["busybox", "stat", "-c", "%u:%g %a", f"/{entry.name}"], user=user)
            self.addCleanup(container.remove)
            url = f"{client.api.base_url}/containers/{container.id}/archive?path=/&copyUIDGID=true"
            client.api.put(url, data=archive.getvalue()).raise_for_status()
            container.start()
            container.wait()
            self.assertEqual(container.logs().decode().strip(), expected)

    def test_a_script_may_be_as_long_as_linux_allows_an_argument(self) -> None:
        self.assertEqual(run(f"text={'x' * 131_000}; echo ${{#text}}"), "131000")

    def test_connect_disconnect_and_rename_take_effect_before_they_return(self) -> None:
        network = client.networks.create("My_Net")
        self.addCleanup(network.remove)
        db, web = self.server(name="my_db", network="My_Net"), self.server()
        address = db.attrs["NetworkSettings"]["Networks"]["My_Net"]["IPAddress"]
        network.connect(web, aliases=["www.example"])
        self.assertTrue(reaches(web, "my_db"))
        self.assertTrue(reaches(db, "www.example"))
        db.rename("store")
        self.assertTrue(reaches(web, "store"))
        self.assertRaisesRegex(APIError, "active endpoints", network.remove)
        network.disconnect(web)
        self.assertFalse(reaches(web, address, seconds=1))

    def test_a_named_volume_outlives_its_containers_and_an_anonymous_one_does_not(self) -> None:
        self.assertEqual(run("echo kept >/data/file", volumes=["My_Data:/data", "/scratch"]), "")
        (volume,) = client.volumes.list()
        owner = client.containers.create(IMAGE, "true", volumes=["My_Data:/data"])
        output = run("cat /data/file; echo >/data/file", volumes_from=[f"{owner.id}:ro"])
        self.assertIn("kept", output)
        self.assertIn("Read-only", output)
        self.assertRaisesRegex(APIError, "can't be '/'", run, "true", volumes=["My_Data:/"])
        self.assertRaisesRegex(APIError, "in use", volume.remove)
        owner.remove(v=True)
        self.assertFalse(client.volumes.prune()["VolumesDeleted"])
        volume.remove()
        self.assertEqual(run("ls /data", volumes=["My_Data:/data"]), "")
        volume.remove()

    def test_bind_and_tmpfs_mounts_have_their_source_and_size(self) -> None:
        with tempfile.TemporaryDirectory() as host:
            mounts = {"volumes": [f"{host}/new:/host"], "tmpfs": {"/fast": "size=3m"}, "shm_size": "5m"}
            self.assertEqual(run("busybox df -k /fast /dev/shm >/host/sizes", **mounts), "")
            rows = Path(host, "new/sizes").read_text().splitlines()[1:]
        self.assertEqual([row.split()[1] for row in rows], ["3072", "5120"])

    def test_a_tmpfs_has_its_options(self) -> None:
        script = "busybox stat -c %u:%a /t; busybox cp /bin/busybox /t; /t/busybox"
        self.assertRegex(run(f"exec 2>&1; {script}", tmpfs={"/t": "rw,noexec,uid=7,mode=750"}), "7:750\n.*denied")

    def test_events_report_a_run_in_order_both_live_and_afterwards(self) -> None:
        actions = ["create", "start", "die", "destroy"]
        filters = {"label": "watched", "event": actions}
        live = client.events(filters=filters, decode=True)
        run("exit 3", labels=["watched"])
        for stream in live, client.events(filters=filters, decode=True, since=1):
            events = [next(stream) for _ in actions]
            stream.close()
            self.assertEqual([event["Action"] for event in events], actions)
            self.assertEqual(events[2]["Actor"]["Attributes"]["exitCode"], "3")


class Projects(unittest.TestCase):
    def test_two_compose_projects_each_have_their_own_db(self) -> None:
        for project in "one", "two":
            compose(project, "up", "--wait")
        for project in "one", "two":
            self.assertEqual(fetch(compose(project, "port", "web", "80")), project)
            self.assertEqual(compose(project, "exec", "-T", "web", "busybox", "wget", "-qO-", "http://store"), project)
        db = client.containers.get("one-db-1").attrs["NetworkSettings"]["Networks"]["one_back"]["IPAddress"]
        self.assertTrue(reaches(client.containers.get("one-web-1"), db))
        self.assertFalse(reaches(client.containers.get("two-web-1"), db, seconds=2))
        self.assertIn("fetched", compose("one", "logs", "web"))

        with tempfile.TemporaryDirectory() as host:
            compose("two", "cp", "db:/data/index.html", host)
            compose("one", "cp", f"{host}/index.html", "web:/")
        compose("one", "up", "--wait")
        self.assertEqual(fetch(compose("one", "port", "web", "80")), "two")
        compose("one", "up", "--wait", "--force-recreate")
        self.assertEqual(fetch(compose("one", "port", "web", "80")), "one")

        for project in "one", "two":
            compose(project, "down", "-v")
        self.assertEqual(client.containers.list(all=True) + client.volumes.list(), [])
        self.assertEqual(client.networks.list(filters={"type": "custom"}), [])

    def test_testcontainers_finds_a_server_by_its_mapped_port_and_by_its_alias(self) -> None:
        # Imported here, because it is slow to import.
        from testcontainers.core.container import DockerContainer
        from testcontainers.core.network import Network
        from testcontainers.core.wait_strategies import HttpWaitStrategy

        server = DockerContainer(IMAGE, command="sh -c 'echo hello >/index.html; exec busybox httpd -f -h /'")
        server.with_exposed_ports(80).with_network_aliases("server").waiting_for(HttpWaitStrategy(80))
        with Network() as network, server.with_network(network):
            self.assertEqual(fetch(f"{server.get_container_host_ip()}:{server.get_exposed_port(80)}"), "hello")
            with DockerContainer(IMAGE, command="sleep 600").with_network(network) as other:
                self.assertEqual(other.exec("busybox wget -qO- http://server").output, b"hello\n")


if __name__ == "__main__":
    if not client.images.list(IMAGE):
        client.images.pull(IMAGE)
    unittest.main()
