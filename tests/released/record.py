#!/usr/bin/env python3
"""Lets a released tcpffee write all its files, and packs them as mod.rs describes. As root:

    unshare --net tests/released/record.py PROGRAM tests/released/COMMIT.tar.gz
"""

import atexit
import http.client
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PORT, STATISTICS, CHECKED = 20400, 24174, 20499
SERVERS = [20401, 20402, 20403]
SERVICE_PORTS = {None: PORT, "users": 20410, "names": 20411, "devices": 20412, "writer": 20413}
SERVICES = """
[services.users]
ports = 20410
groups.alder.portmap = "127.0.0.1:20401"
groups.birch.portmap = "127.0.0.1:20402"
groups.cedar.portmap = "127.0.0.1:20403"
[services.names]
ports = 20411
key = { regex = 'user=([^;]+);' }
servers = ["127.0.0.1:20401", "127.0.0.1:20402", "127.0.0.1:20403"]
[services.devices]
ports = 20412
key = ["address", { slice = [0, 8] }]
servers = ["127.0.0.1:20402", "127.0.0.1:20403"]
[services.writer]
ports = 20413
key = "everybody"
servers = ["127.0.0.1:20401", "127.0.0.1:20402", "127.0.0.1:20403"]
[services.readers]
ports = 20414
sticky = false
servers = ["127.0.0.1:20401"]
"""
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
    def answer(connection):
        with connection:
            connection.sendall(b"%d" % listener.getsockname()[1])
            while connection.recv(4096):
                pass

    while True:
        threading.Thread(target=answer, args=[listener.accept()[0]], daemon=True).start()


def client_address(number):
    return f"127.2.{number // 250}.{number % 250 + 1}"


class Node:
    def __init__(self, folder, number=1, peers=(), services="", shift=0):
        self.address = f"127.0.86.{number}"
        self.folder, self.peers, self.services = folder, peers, services
        self.write_config(shift)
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

    def write_config(self, shift):
        """`shift` gives the groups of the top level other numbers."""
        text = f'bind_addr = "{self.address}"\nports = [{PORT}]\nexpiration = 3000\n'
        text += f'stats_bind_socket = "{self.address}:{STATISTICS}"\n'
        sockets = [f"{a}_{b}" for a in ("healthchecks", "stick_table") for b in ("logs", "proposals")]
        for port, name in enumerate(sockets, STATISTICS + 1):
            text += f'raft_{name}_bind_socket = "{self.address}:{port}"\n'
        for group, port in enumerate(SERVERS):
            text += f'[groups.{(group + shift) % 3}]\nportmap.{PORT} = "127.0.0.1:{port}"\n'
        check = f"[[groups.2.healthchecks]]\nport = {CHECKED}\ninterval = 0.5\ntimeout = 0.5\nfall = 2\nrise = 1000\n"
        text += self.services or check
        for peer in self.peers:
            text += f'[[peers]]\nhost = "127.0.86.{peer}"\nmac_address = "02:00:00:00:00:0{peer}"\n'
        self.folder.mkdir(parents=True, exist_ok=True)
        (self.folder / "tcpffee.toml").write_text(text)

    def command(self, *words):
        subprocess.run([PROGRAM, *words], env=self.environment, check=True, stdout=subprocess.DEVNULL)

    def api(self, path):
        connection = http.client.HTTPConnection(self.address, STATISTICS, timeout=10)
        connection.request("GET", f"/api/v1/{path}")
        return connection.getresponse()

    def wait_healthy(self):
        wait_until(lambda: self.api("health").status == 200)

    def server_of(self, client, port=PORT, message=""):
        with socket.create_connection((self.address, port), 20, (client_address(client), 0)) as stream:
            stream.sendall(message.encode())
            return int(stream.recv(5))

    def servers_of(self, clients):
        self.wait_healthy()
        return {client: self.server_of(client) for client in clients}

    def visit_services(self, clients):
        """Each client connects to each service with sticks."""
        visits = []
        for client in clients:
            for service, port in SERVICE_PORTS.items():
                message = f"user={client:03};" if service in ("names", "devices") else ""
                server = self.server_of(client, port, message)
                visits.append({"from": client_address(client), "port": port, "message": message, "server": server})
        return visits

    def stick_count(self):
        return json.load(self.api("stick_table?limit=1"))["total"]

    def keys(self):
        return {entry["key"] for entry in json.load(self.api("stick_table?limit=1000"))["entries"]}

    def wait_saved(self, table, keys):
        """Waits until another node finds these keys in a copy of the table's files."""

        def is_saved():
            with tempfile.TemporaryDirectory() as copy:
                for file in self.folder.glob(f"{table}*"):
                    shutil.copy(file, Path(copy, "stick" + "".join(file.suffixes)))
                reader = Node(Path(copy), 9, services=self.services)
                wait_until(lambda: reader.api("ready").status == 200)
                found = reader.keys()
                reader.stop()
                return keys <= found

        wait_until(is_saved)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(60) == 0


def drain_two_groups(nodes, folder):
    """Group 1 by a lasting order, and group 2 by its check, whose port is closed by now."""
    nodes[0].command("drain", "1", "--keep")
    statuses = ["Up", "Draining", "Draining"]
    for node in nodes:
        wait_until(lambda node=node: [json.load(node.api(f"groups/{n}"))["status"] for n in range(3)] == statuses)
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


def use_services(nodes):
    """Gives the nodes clients before and after a renumbering, and orders. Returns the clients' visits."""
    for node in nodes:
        node.wait_healthy()
    nodes[0].visit_services([0, 99])
    # No table that has forgotten this client chooses the last server.
    nodes[0].command("sticks", "move", "writer@*", "writer/127.0.0.1:20403")
    nodes[0].command("sticks", "remove", f"users@{client_address(99)}")
    visits = nodes[-1].visit_services(range(12))
    for node in nodes:
        node.write_config(shift=1)
        node.command("reload")
    visits += nodes[0].visit_services(range(12, 24))
    nodes[0].command("drain", "0", "--keep")
    nodes[0].command("drain", "users/birch", "--keep")
    return visits


def write_expected(folder, node, visits):
    groups = json.load(node.api("groups"))
    groups = [{key: group.get(key) for key in ("id", "service", "name", "status")} for group in groups]
    expected = {"groups": groups, "sticks": node.stick_count(), "visits": visits}
    (folder / "expected.json").write_text(json.dumps(expected))


def record_services(folder):
    node = Node(folder, services=SERVICES)
    write_expected(folder, node, use_services([node]))
    return node


def record_services_of_cluster(folder):
    nodes = [Node(folder / str(n), n + 1, (1, 2, 3), SERVICES) for n in range(3)]
    visits = use_services(nodes)
    # A snapshot is taken after 4 MiB of log. Long keys get there soon, and pack well.
    for first in range(0, 5000, 100):
        messages = [f"user={'x' * 1000}{number};" for number in range(first, first + 100)]
        with ThreadPoolExecutor(50) as pool:
            list(pool.map(lambda message: nodes[0].server_of(0, SERVICE_PORTS["names"], message), messages))
        if all(has_taken_snapshot(node) for node in nodes):
            break
    assert all(has_taken_snapshot(node) for node in nodes)
    # The log after the snapshot has clients and an order too.
    nodes[1].command("drain", "names/127.0.0.1:20401", "--keep")
    visits += nodes[2].visit_services(range(24, 30))
    write_expected(folder, nodes[2], visits)
    return nodes


def has_taken_snapshot(node):
    """The snapshot with which a cluster begins does not count: it has the oldest format."""
    return json.load(node.api("raft"))["stick_table"]["snapshot"] not in (None, 1)


def record_services_of_pair(folder):
    """The first node outlives the second, and gets clients that the log does not have."""
    first, second = (Node(folder / str(n), n + 1, (1, 2), SERVICES) for n in range(2))
    visits = use_services([first, second])
    kill([second])
    wait_until((folder / "0/raft/alone/absence").exists)
    known = first.keys()
    visits += first.visit_services(range(18, 36))
    first.wait_saved("raft/alone/stick_table", first.keys() - known)
    write_expected(folder, first, visits)
    return first


def wait_for_files(node, nodes):
    """Journals, logs and the states of checks are written in the background."""
    if node.peers:
        for log in ("stick_table", "healthchecks"):
            last = max(json.load(other.api("raft"))[log]["commit"] for other in nodes)
            wait_until(lambda log=log, last=last: json.load(node.api("raft"))[log]["persisted"] >= last)
    else:
        node.wait_saved("stick", node.keys())
    if not node.services:
        wait_until(lambda: '"failing"' in (node.folder / "health").read_text())


def kill(nodes):
    for node in nodes:
        wait_for_files(node, nodes)
    for node in nodes:
        node.process.kill()
        node.process.wait()


def main():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for port in SERVERS:
        threading.Thread(target=serve, args=[socket.create_server(("127.0.0.1", port))], daemon=True).start()
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        record_standalone(root / "stopped").stop()
        kill([record_standalone(root / "killed")])
        kill(record_cluster(root / "cluster"))
        record_services(root / "services/stopped").stop()
        kill([record_services(root / "services/killed")])
        kill(record_services_of_cluster(root / "services/cluster"))
        kill([record_services_of_pair(root / "services/pair")])
        for log in root.rglob("*.log"):  # Most of a Raft log is zeros.
            subprocess.run(["fallocate", "--dig-holes", log], check=True)
        pack = ["tar", "--create", "--gzip", "--sparse", "--sort=name", "--exclude=pid*", "--file", ARCHIVE]
        subprocess.run([*pack, "cluster", "killed", "services", "stopped"], cwd=root, check=True)


main()
