"""Copies buckets from another S3 server through one of the cluster's S3 gateways. It needs boto3.

No file records the progress. Each run compares the listings of both sides, and appends to each key the versions that
DFS lacks, oldest first and with their original ids. So resuming, retrying and catching up are the same thing.
"""
