"""Off-site backups for Python programs.

from dfs import HttpNameNode
from dfs.offsite import OffsiteJob, OffsiteRunner

runner = OffsiteRunner(HttpNameNode("http://localhost:8180/"), secrets="/etc/dfs/offsite/cloud.env")
runner.add(OffsiteJob(name="cloud", repository="s3:https://s3.example.org/backups"))
print(runner.back_up("cloud").backup)
"""

from dfslib.offsite.repository import Backup
from dfslib.offsite.restoring import RestoredBackup
from dfslib.offsite.runner import OffsiteRunner
from dfslib.wire.offsite import OffsiteJob, OffsiteRun, OffsiteStatus, Retention

__all__ = ["Backup", "OffsiteJob", "OffsiteRun", "OffsiteRunner", "OffsiteStatus", "RestoredBackup", "Retention"]
