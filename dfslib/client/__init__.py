"""The HTTP client behind `HttpNameNode`, `HttpDataNode` and the command line. Imports no server code."""
