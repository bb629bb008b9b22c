"""The addresses of a test's Kubernetes. They exist only in its network namespace, which has no way out."""

import ipaddress

from support import run

BRIDGE = "pods"


class Network:
    def __init__(self, machine, pods, services):
        self.machine = machine
        self.pods = ipaddress.ip_network(pods)
        self.services = ipaddress.ip_network(services)
        self.is_ipv6 = self.pods.version == 6

    def add_machine(self):
        run("ip", "link", "set", "lo", "up")
        run("ip", "address", "add", self.machine, "dev", "lo")

    def add_bridge(self):
        # Without an address of its own, a bridge changes it when pods come and go.
        run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        # A connection to a Service needs a route before kube-proxy's rules can redirect it.
        run("ip", "route", "add", str(self.services), "dev", BRIDGE)


IPV4 = Network("10.76.0.1", "10.77.0.0/24", "10.78.0.0/24")
IPV6 = Network("fd76::1", "fd77::/64", "fd78::/112")
