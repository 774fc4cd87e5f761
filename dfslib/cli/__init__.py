"""The `dfs` command line: one module per command, plus shared code. It accesses DFS only through `HttpNameNode`."""
