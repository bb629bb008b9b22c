"""SCENARIO DIRECTORY: runs one scenario. Start this with `tests/helm/run`, which makes the namespaces."""

import importlib
import os
import socket
import sys
from pathlib import Path

from support import run


def show_state(directory):
    for log in sorted(directory.glob("*.log")) + sorted(directory.glob("var/log/pods/*/*/*.log")):
        lines = log.read_text(errors="replace").splitlines()[-6:]
        print(f"--- {log.relative_to(directory)}", *(line[:300] for line in lines), sep="\n")
    for query in (["pods", "-o=wide"], ["events", "--field-selector=type=Warning"]):
        print(run("kubectl", "get", *query, check=False).stdout)


def main():
    is_isolated = os.getppid() == 1 and not run("ip", "link", "show", "up").stdout
    assert is_isolated, "run this through tests/helm/run"
    scenario = importlib.import_module(f"scenarios.{sys.argv[1]}")
    directory = Path(sys.argv[2])
    for variable in [name for name in os.environ if name.startswith(("CAROUSEL_", "HELM_", "XDG_"))]:
        del os.environ[variable]
    os.environ.update(NO_PROXY="*", no_proxy="*", HOME=str(directory), KUBECONFIG=str(directory / "kubeconfig"))
    socket.sethostname("machine")
    try:
        scenario.test(directory)
    except Exception:
        show_state(directory)
        raise


if __name__ == "__main__":
    main()
