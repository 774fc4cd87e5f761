"""Exports in a mount: directories on other machines, whose files are served by their exporters."""
