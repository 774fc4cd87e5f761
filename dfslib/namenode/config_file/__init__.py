"""Exports and imports the configuration file (wire/config_file.py)."""
