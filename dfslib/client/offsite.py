"""The methods of `HttpNameNode` for the records of off-site backup jobs. `dfs.offsite` runs the jobs."""

from __future__ import annotations

import msgspec

from dfslib.client.administration import admin_request
from dfslib.client.bodies import Body
from dfslib.client.operations import query
from dfslib.client.transport import GONE, Transport
from dfslib.wire import routes
from dfslib.wire.offsite import OffsiteBody, OffsiteJob, OffsiteStatus


class OffsiteJobs:
    """The methods of `HttpNameNode` for off-site backup jobs. They need an admin token."""

    transport: Transport

    def offsite_jobs(self) -> list[OffsiteStatus]:
        """List the off-site backup jobs with their last runs, in the order of their names."""
        return self.transport.call(admin_request("GET", routes.OFFSITE), OffsiteBody).jobs

    def offsite_job(self, name: str) -> OffsiteStatus:
        """Return one job with its last runs. Raises FileNotFoundError."""
        return self.transport.call(admin_request("GET", routes.OFFSITE, query(name=name)), OffsiteBody).jobs[0]

    def set_offsite_job(self, job: OffsiteJob) -> OffsiteStatus:
        """Create a job, or replace its schedule and retention policy. This does not contact the repository."""
        request = admin_request("PUT", routes.OFFSITE, body=Body(msgspec.json.encode(job)))
        return self.transport.call(request, OffsiteStatus)

    def remove_offsite_job(self, name: str) -> None:
        """Remove a job, and end its run. Its backups stay in the repository."""
        self.transport.send(admin_request("DELETE", routes.OFFSITE, query(name=name), done_codes=GONE))
