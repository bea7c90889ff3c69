#!/usr/bin/env python3
"""Lets a released tcpffee write all its files, and packs them as mod.rs describes. As root:

    unshare --net tests/released/record.py PROGRAM tests/released/COMMIT.tar.gz
"""

import atexit
import http.client
import json
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

PORT, STATISTICS, CHECKED = 20400, 24174, 20499
SERVERS = [20401, 20402, 20403]
PROGRAM, ARCHIVE = (Path(argument).resolve() for argument in sys.argv[1:])


def wait_until(condition):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.05)
    raise TimeoutError("the condition did not hold within 60 s")


def serve(listener):
    while True:
        with listener.accept()[0] as connection:
            connection.sendall(b"%d" % listener.getsockname()[1])


def client_address(number):
    return f"127.2.{number // 250}.{number % 250 + 1}"


class Node:
    def __init__(self, folder, number=1, peers=()):
        self.address = f"127.0.86.{number}"
        text = f'bind_addr = "{self.address}"\nports = [{PORT}]\nexpiration = 3000\n'
        text += f'stats_bind_socket = "{self.address}:{STATISTICS}"\n'
        sockets = [f"{a}_{b}" for a in ("healthchecks", "stick_table") for b in ("logs", "proposals")]
        for port, name in enumerate(sockets, STATISTICS + 1):
            text += f'raft_{name}_bind_socket = "{self.address}:{port}"\n'
        for group, port in enumerate(SERVERS):
            text += f'[groups.{group}]\nportmap.{PORT} = "127.0.0.1:{port}"\n'
        text += f"[[groups.2.healthchecks]]\nport = {CHECKED}\ninterval = 0.5\ntimeout = 0.5\nfall = 2\nrise = 1000\n"
        for peer in peers:
            text += f'[[peers]]\nhost = "127.0.86.{peer}"\nmac_address = "02:00:00:00:00:0{peer}"\n'
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "tcpffee.toml").write_text(text)
        self.environment = {
            "TCPFFEE_CONFIG_PATH": folder / "tcpffee.toml",
            "TCPFFEE_PID_PATH": folder / "pid",
            "TCPFFEE_STICK_TABLE_SAVE_PATH": folder / "stick",
            "TCPFFEE_HEALTHCHECK_SAVE_PATH": folder / "health",
            "TCPFFEE_RAFT_PATH": folder / "raft",
            "TCPFFEE_MAC_ADDRESS": f"02:00:00:00:00:0{number}",
            "RUST_LOG": "warn",
        }
        self.process = subprocess.Popen([PROGRAM, "run"], env=self.environment)
        atexit.register(self.process.kill)

    def api(self, path):
        connection = http.client.HTTPConnection(self.address, STATISTICS, timeout=10)
        connection.request("GET", f"/api/v1/{path}")
        return connection.getresponse()

    def servers_of(self, clients):
        wait_until(lambda: self.api("health").status == 200)
        servers = {}
        for client in clients:
            with socket.create_connection((self.address, PORT), 10, (client_address(client), 0)) as stream:
                servers[client] = int(stream.recv(5))
        return servers

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0


def drain_two_groups(nodes, folder):
    """Group 1 by a lasting order, and group 2 by its check, whose port is closed by now."""
    subprocess.run([PROGRAM, "drain", "1", "--keep"], env=nodes[0].environment, check=True)
    statuses = ["Up", "Draining", "Draining"]
    for node in nodes:
        wait_until(lambda: [json.load(node.api(f"groups/{n}"))["status"] for n in range(3)] == statuses)
    (folder / "statuses.json").write_text(json.dumps(statuses))


def record_standalone(folder):
    with socket.create_server(("127.0.0.1", CHECKED)):
        node = Node(folder)
        servers = node.servers_of(range(300))
    drain_two_groups([node], folder)
    expected = {client_address(client): f"g{SERVERS.index(port)}" for client, port in servers.items()}
    (folder / "expected.json").write_text(json.dumps(expected))
    return node


def record_cluster(folder):
    with socket.create_server(("127.0.0.1", CHECKED)):
        # The table of a standalone node becomes the cluster's first snapshot.
        first = Node(folder / "0")
        servers = first.servers_of(range(150))
        first.stop()
        nodes = [Node(folder / str(n), n + 1, peers=(1, 2, 3)) for n in range(3)]
        for n, node in enumerate(nodes):
            servers |= node.servers_of(range(150 + n, 300, 3))
    drain_two_groups(nodes, folder)
    (folder / "expected.json").write_text(json.dumps({"pt": PORT, "bports": SERVERS, "map": servers}))
    return nodes


def main():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for port in SERVERS:
        threading.Thread(target=serve, args=[socket.create_server(("127.0.0.1", port))], daemon=True).start()
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        record_standalone(root / "stopped").stop()
        for record in (lambda: [record_standalone(root / "killed")], lambda: record_cluster(root / "cluster")):
            nodes = record()
            time.sleep(2)  # The states of checks are saved in the background.
            for node in nodes:
                node.process.kill()
                node.process.wait()
        pack = ["tar", "--create", "--gzip", "--sparse", "--sort=name", "--exclude=pid*", "--file", ARCHIVE]
        subprocess.run([*pack, "cluster", "killed", "stopped"], cwd=root, check=True)


main()
