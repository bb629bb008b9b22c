"""A whole Kubernetes with one machine."""

import json

from api_server import ApiServer, apply, resource
from containerd import SOCKET, start_containerd
from isolation import isolate
from network import IPV4
from pods import Pods
from support import PATIENCE, eventually, run, start, step, succeeds

ZONE = "zone-a"
VOLUMES = 12


class Kubernetes:
    def __init__(self, directory, network=IPV4):
        self.directory = directory
        self.network = network
        with step(f"start Kubernetes on IPv{network.pods.version}"):
            isolate(directory, network.machine)
            self.api = ApiServer(directory, network)
            self.start_controllers()
            network.add_bridge()
            start_containerd(directory, network)
            self.start_kubelet()
            self.add_volumes()
            eventually("the kubelet registers", lambda: succeeds("kubectl", "get", "node/machine"))
            self.start_services()
            run("kubectl", "wait", "--for=condition=Ready", "node/machine", f"--timeout={PATIENCE}s")
            eventually("DNS answers", lambda: succeeds("getent", "hosts", "kubernetes.default.svc"))
        self.pods = Pods(self.api)

    def start(self, program, *options):
        start(self.directory, program, f"--kubeconfig={self.api.kubeconfig}", *options)

    def start_controllers(self):
        alone = ["--leader-elect=false", "--secure-port=0"]
        self.start("kube-scheduler", *alone)
        self.start(
            "kube-controller-manager",
            *alone,
            f"--root-ca-file={self.api.certificate}",
            f"--flex-volume-plugin-dir={self.directory}/volume-plugins",
        )

    def start_kubelet(self):
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{SOCKET}",
            "authentication": {"x509": {"clientCAFile": str(self.api.certificate)}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [self.network.machine],
            "clusterDomain": "cluster.local",
            # A changed Secret reaches the pods this soon.
            "syncFrequency": "10s",
            # The kubelet must not manage the real machine.
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "localStorageCapacityIsolation": False,
            "protectKernelDefaults": True,
            "makeIPTablesUtilChains": False,
            "oomScoreAdj": 0,
            "volumePluginDir": f"{self.directory}/volume-plugins",
            # The real machine's swap and free disk space must not matter.
            "failSwapOn": False,
            "evictionHard": {"memory.available": "0%"},
            "imageGCHighThresholdPercent": 100,
        }
        file = self.directory / "kubelet.json"
        file.write_text(json.dumps(config))
        zone = f"--node-labels=topology.kubernetes.io/zone={ZONE}"
        self.start("kubelet", f"--config={file}", f"--node-ip={self.network.machine}", zone)

    def start_services(self):
        """Starts what gives a Service its address and its name."""
        self.start(
            "kube-proxy", "--proxy-mode=nftables", "--conntrack-max-per-core=0", "--masquerade-all", "--oom-score-adj=0"
        )
        file = self.directory / "Corefile"
        file.write_text(f"cluster.local {{\n kubernetes {{\n  kubeconfig {self.api.kubeconfig} test\n }}\n}}\n")
        start(self.directory, "coredns", "-conf", file)

    def add_volumes(self):
        """Each volume serves only one claim, so a new claim always gets an empty one."""
        machine = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["machine"]}
        volumes = []
        for n in range(VOLUMES):
            path = self.directory / f"volume-{n}"
            # A new file system is not quite empty.
            (path / "lost+found").mkdir(mode=0o700, parents=True)
            spec = {
                "capacity": {"storage": "10Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [machine]}]}},
            }
            volumes.append(resource("PersistentVolume", path.name, spec=spec))
        apply(*volumes)

    def volume(self, claim):
        return self.directory / self.api.get(f"persistentvolumeclaims/{claim}")["spec"]["volumeName"]

    def await_job(self, name):
        eventually(f"{name} succeeds", lambda: self.api.get(f"jobs/{name}", "apis/batch/v1")["status"].get("succeeded"))
