"""Good and bad values, as Helm and a real API server judge them. No pod runs."""

import json
import shutil

from api_server import ApiServer, define_service_monitor
from network import IPV4
from release import CHART, OPTIONS, render
from support import PACKAGING, assert_refused, run, step

ACCEPTED = [
    "replicas=3",
    "bucket.url=s3://b/shop,bucket.existingSecret=keys,bucket.serviceAccount=backups,bucket.encryptTo={age1a,age1b},"
    "backup.enabled=true,archive.enabled=true,archive.leaveOut={1},restore.from=s3://b/old,restore.to=15:05,"
    "restore.identitySecret=key,restore.options={--users},networkPolicy.clients[0].podSelector.matchLabels.app=shop,"
    "settings.local-reads=yes",
    "bucket=null,archive=null,restore=null,networkPolicy=null",
    "standalone=true,settings.announce-shards=no",
    OPTIONS + ",tls.authClients=true,serviceMonitor.labels.release=prometheus",
    "replicas=1,copies=1,writeQuorum=1,existingSecret=own,persistence.storageClass=fast,persistence.size=1Ti",
    "replicas=12,copies=5,writeQuorum=3,shards=8,maxmemory=24gb,spread.zones=DoNotSchedule,priorityClassName=high,"
    "imagePullSecrets={registry},nodeSelector.disk=ssd,tolerations[0].operator=Exists,podAnnotations.team=shop,"
    "proxy.serviceType=LoadBalancer,proxy.annotations.internal=yes,settings.appendfsync=always,settings.timeout=300",
]
REFUSED = {
    "image=": "image is not set",
    "replicas=1": "A write needs 2 nodes",
    "replicas=2,copies=5,writeQuorum=3": "A write needs 3 nodes",
    "replicas=0": "/replicas",
    "replicas=three": "/replicas",
    "replica=5": "'replica' not allowed",
    "adminUser=default": "/adminUser",
    "standalone=maybe": "/standalone",
    "standalone=true,settings.announce-shards=yes": "cannot be combined",
    "standalone=true,settings.announce-shards=true": "cannot be combined",
    "copies=6": "/copies",
    "writeQuorum=4,replicas=5": "more than copies",
    "persistence.enabled=false": "'enabled' not allowed",
    "persistence.size=10": "/persistence/size",
    "settings.appendonly=no": "could lose their data",
    "settings.dir=/tmp": "could lose their data",
    "settings.peer-port=1": "the chart manages it",
    "tls.enabled=true": "needs tls.existingSecret",
    "backup.enabled=true": "needs backup.existingClaim",
    "archive.enabled=true": "needs bucket.url",
    "bucket.url=ftp://host": "/bucket/url",
    "bucket.url=s3://b/shop,restore.from=s3://b/shop/latest": "a repository of its own",
    "backup.schedule=daily": "/backup/schedule",
    "preStopSeconds=-1": "/preStopSeconds",
}


def validate(manifest):
    run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f", "-", input=manifest)


def stopping(values):
    """The preStop command and the grace period of a node."""
    [nodes] = (it for it in render("db", CHART, f"image=x,{values}") if it["kind"] == "StatefulSet")
    pod = nodes["spec"]["template"]["spec"]
    hooks = pod["containers"][0].get("lifecycle")
    return hooks and hooks["preStop"]["exec"]["command"], pod["terminationGracePeriodSeconds"]


def test(directory):
    with step("start the API server"):
        ApiServer(directory, IPV4)
        define_service_monitor()
    with step("helm lint and the API server accept good values"):
        run("helm", "lint", CHART)
        for accepted in ACCEPTED:
            options = ["--set", "image=carousel", "--set", accepted]
            run("helm", "lint", "--strict", CHART, *options)
            validate(run("helm", "template", "a" * 40, CHART, "--namespace=shop", *options).stdout)
        validate((PACKAGING / "kubernetes.yaml").read_text())
    with step("the pause before a stop adds to the grace period"):
        # Reused values may lack the key.
        assert stopping("replicas=3") == stopping("preStopSeconds=null") == (["sleep", "5"], 65)
        assert stopping("preStopSeconds=90") == (["sleep", "90"], 150)
        assert stopping("preStopSeconds=0") == (None, 60)
    with step("bad values are refused"):
        for refused, reason in REFUSED.items():
            assert_refused(run("helm", "template", "db", CHART, "--set", f"image=x,{refused}", check=False), reason)
        assert_refused(run("helm", "template", "a" * 41, CHART, "--set", "image=x", check=False), "release name")
    with step("render as a dependency"):
        parent = directory / "shop"
        run("helm", "create", parent)
        shutil.copytree(CHART, parent / "charts/carousel")
        with (parent / "Chart.yaml").open("a") as file:
            file.write("dependencies: [{name: carousel, version: '*', condition: carousel.enabled}]\n")
        own = "carousel.image=x,carousel.fullnameOverride=store,carousel.enabled="
        names = [(it["kind"], it["metadata"]["name"]) for it in render("shop", parent, own + "true", "--is-upgrade")]
        assert len(names) == len(set(names)) and {("Service", "shop"), ("Service", "store")} <= set(names), names
        assert any(name.startswith("store-create") for _, name in names), names
        assert "store" not in json.dumps(render("shop", parent, own + "false"))
