"""An exporter for tests: `server.py` with a folder of its own."""

from __future__ import annotations

from tests.cluster.harness.group import Group
from tests.cluster.harness.real_cluster import Cluster, Server, free_ports, wait_until


class Exporter(Server):
    """Offers `root` to a cluster as `path`."""

    def __init__(self, cluster: Cluster | Group, path: str, name: str = "exporter", **settings: str) -> None:
        folder = cluster.folder / name
        self.root = folder / "root"
        self.root.mkdir(parents=True)
        self._logged = 0
        """By its processes before this one."""
        super().__init__(
            name,
            cluster.folder,
            {
                "DFS_NODE_CLASS": "export_node.ExportNode",
                "DFS_HOST": "127.0.0.1",
                "DFS_STOP_TIMEOUT": "5",
                "DFS_PORT": str(free_ports(1)[0]),
                "DFS_NAMENODE_URL": cluster.url,
                "DFS_EXPORT_ROOT": str(self.root),
                "DFS_EXPORT_PATH": path,
                "DFS_EXPORT_STATE": str(folder / "state"),
            }
            | settings,
        )

    def start(self) -> None:
        """Returns once the namenode knows of it."""
        self._logged = len(self.log.read_text()) if self.log.exists() else 0
        super().start()
        self.wait_offered()

    def wait_offered(self) -> None:
        """By its log: nobody may reach it."""

        def is_offered() -> bool:
            assert self.running(), self.log.read_text()
            return " exported path=" in self.log.read_text()[self._logged :]

        wait_until(is_offered, f"{self.name} is offered")
