"""Clusters whose nodes have settings files, which a test edits."""

import harness
from harness import eventually
from ports import Client, ask


class FileCluster(harness.Cluster):
    """`password` is what the test's own requests log in with."""

    def __init__(self, **options):
        super().__init__(**{"shards": 1, **options})
        self.password = None

    @property
    def admin_flags(self):
        return ("--password", self.password) if self.password else ()

    def new_node(self, text="", **options):
        node = super().new_node(**options)
        node.conf = node.directory.with_suffix(".conf")
        node.conf.write_text(text)
        node.argv.insert(1, str(node.conf))
        node.answers = lambda: self.is_loaded(node)
        return node

    def create_with(self, text, *arguments):
        return self.form([self.new_node(text) for _ in range(3)], *arguments).nodes

    def is_loaded(self, node):
        """Works without the password: only a node that has loaded gives a challenge."""
        node.check_running()
        return isinstance(ask(node.port, "CAROUSEL", "NODECALL"), str)

    def ask(self, node, *request):
        with Client(node.port) as client:
            if self.password:
                assert client.call("AUTH", self.password) == "OK"
            return client.call(*request)

    def values(self, name):
        return [self.ask(node, "CONFIG", "GET", name)[1] for node in self.nodes if node.child]

    def await_value(self, name, value):
        eventually(f"{name} {value} on all nodes", lambda: set(self.values(name)) == {value})

    def try_admin(self, *arguments):
        return harness.try_admin(next(node for node in self.nodes if node.child), *self.admin_flags, *arguments)

    def restart(self, node, text=None):
        node.kill()
        if text is not None:
            node.conf.write_text(text)
        node.start()
