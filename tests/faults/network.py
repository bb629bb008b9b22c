"""One network namespace per node, joined by a bridge. The clients use the address of the bridge and reach all."""

import subprocess
from collections.abc import Iterable

BRIDGE = "bridge0"
SUBNET = "10.77.0"


def ip(arguments: str, stdin: str | None = None) -> None:
    subprocess.run(["ip", *arguments.split()], input=stdin, text=True, check=True)


class Network:
    """Hosts are named by their addresses, and so are their namespaces."""

    def __init__(self) -> None:
        links = subprocess.run(["ip", "-o", "link", "show", "up"], capture_output=True, check=True).stdout
        if links:
            raise SystemExit("this network namespace is in use: start the test with tests/faults/run")
        self.hosts: list[str] = []
        ip(f"link add name {BRIDGE} type bridge")
        # Otherwise the bridge takes the lowest address of its ports, which changes as hosts are added.
        ip(f"link set {BRIDGE} address 02:00:00:00:00:01 up")
        ip(f"address add {SUBNET}.254/24 dev {BRIDGE}")

    def add_host(self) -> str:
        number = len(self.hosts) + 1
        host = f"{SUBNET}.{number}"
        ip(f"netns add {host}")
        ip(f"link add name port{number} type veth peer name eth0 netns {host}")
        ip(f"link set port{number} master {BRIDGE} up")
        ip(f"-n {host} address add {host}/24 dev eth0")
        ip(f"-n {host} link set eth0 up")
        ip(f"-n {host} link set lo up")
        self.hosts.append(host)
        return host

    def drop(self, senders: Iterable[str], receivers: Iterable[str]) -> None:
        """Drops packets at the receiver, so that the sender gets no error from its own kernel."""
        rule = f"ip saddr {{ {', '.join(senders)} }} drop"
        for host in receivers:
            self.nft(host, f"table ip cut {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")

    def heal(self) -> None:
        for host in self.hosts:
            self.nft(host, "flush ruleset")

    @staticmethod
    def nft(host: str, script: str) -> None:
        ip(f"netns exec {host} nft -f -", stdin=script + "\n")
