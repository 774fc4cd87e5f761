"""The routes for files: `/fs`, `/browse`, `/tree` and `/ranges`, and the layouts that datanodes request."""
