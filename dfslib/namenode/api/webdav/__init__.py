"""Answers the calls of WebDAV gateways (wire/webdav.py)."""
