"""Makes nodes' pods unready: a packet filter resets the kubelet's readiness probes, and lets all else pass."""

from support import run

PROBE = b"GET /readyz"
CLEAR = "add table inet probes\ndelete table inet probes\n"


def allow_only(*pods):
    """All other nodes fail their probes, also those that start later."""
    addresses = ", ".join(pod.address for pod in pods)
    family = "ip6" if ":" in addresses else "ip"
    is_probe = f"tcp dport 9121 @ih,0,{8 * len(PROBE)} 0x{PROBE.hex()}"
    rules = f"""
        add table inet probes
        add chain inet probes output {{ type filter hook output priority 0; }}
        add rule inet probes output {family} daddr != {{ {addresses} }} {is_probe} reject with tcp reset
    """
    run("nft", "-f", "-", input=CLEAR + rules)


def allow_all():
    run("nft", "-f", "-", input=CLEAR)
