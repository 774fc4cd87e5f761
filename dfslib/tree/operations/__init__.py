"""The basic file operations as values, which the namenode runs and which a mount runs under an exclusive lease."""
