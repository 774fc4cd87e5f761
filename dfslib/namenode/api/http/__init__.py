"""The HTTP API: the application, its middleware, and the routes for files and for the cluster."""
