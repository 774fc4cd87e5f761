"""The entry point for clients that name files by path. It waits for mounts and continues into exports."""
