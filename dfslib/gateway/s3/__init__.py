"""The S3 protocol, translated into the calls of wire/objects.py. docs/s3.md lists what it supports."""
