"""The file tree as S3 sees it: the operations and queries behind a gateway's calls (wire/objects.py)."""
