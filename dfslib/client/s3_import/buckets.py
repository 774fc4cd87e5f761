"""Imports buckets one after the other, each with many keys at a time."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from dfslib.client.parallel import Tally, Workers
from dfslib.client.s3_import.keys import Keys
from dfslib.client.s3_import.listing import Bucket, files_and_directories_apart, pairs, with_hiding_keys
from dfslib.client.s3_import.objects import Objects
from dfslib.client.s3_import.report import (
    ImportIncomplete,
    ImportOptions,
    ImportProblem,
    ImportReport,
    Reporter,
    SourceKey,
)
from dfslib.client.s3_import.servers import Answer, Broken, Cluster, Failed, Refused, Server, open_gateway
from dfslib.client.s3_import.settings import Settings
from dfslib.server_urls import check_url, full_url
from dfslib.wire.buckets import NAME_RULE, is_bucket_name

_WRONG_KEY: Final = ("InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "RequestTimeTooSkewed")


def import_buckets(
    dfs: Cluster, url: str, key: SourceKey, buckets: str | Iterable[str] | Mapping[str, str], gateway_url: str | None,
    options: ImportOptions,
) -> ImportReport:  # fmt: skip
    """See `HttpNameNode.import_s3`. Raises ValueError for a bad argument, and OSError if the run cannot go on."""
    if options.check and (options.delete or options.quick):
        raise ValueError("a check changes nothing and reads everything, so it cannot also delete or be quick")
    if options.jobs < 1:
        raise ValueError("jobs must be at least 1")
    buckets = [buckets] if isinstance(buckets, str) else buckets
    names = dict(buckets) if isinstance(buckets, Mapping) else {name: name for name in buckets}
    gateway_url, reporter = gateway_url and _server_url(gateway_url, "the gateway"), Reporter(options.on_problem)
    with contextlib.closing(_open_source(url, key, options.jobs)) as source:
        names = names or {name: name for name in _bucket_names(source)}
        with open_gateway(dfs, gateway_url, options.jobs) as gateway:
            for name, new_name in names.items():
                try:
                    _import_bucket(dfs, Bucket(source, name), Bucket(gateway, new_name), options, reporter)
                except Failed as error:
                    if isinstance(error, Broken) or (isinstance(error, Refused) and error.code in _WRONG_KEY):
                        raise _fatal(error, f"cannot import {name}") from error
                    reporter.problem(ImportProblem(name, str(error)))
    if (report := reporter.report()).problem_count and options.on_problem is None:
        raise ImportIncomplete(report)
    return report


def _open_source(url: str, key: SourceKey, jobs: int) -> Server:
    access_key, secret_key, region = key
    env, token = os.environ, None
    if access_key is None:
        access_key, token = env.get("AWS_ACCESS_KEY_ID", ""), env.get("AWS_SESSION_TOKEN", "").strip() or None
    secret_key = env.get("AWS_SECRET_ACCESS_KEY", "") if secret_key is None else secret_key
    url = _server_url(url, "the source")
    if not (access_key.strip() and secret_key.strip()):
        raise ValueError("the source's key is missing: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    region = region or env.get("AWS_REGION") or env.get("AWS_DEFAULT_REGION") or "us-east-1"
    source = Server("the source", url, region_name=region, config={"max_pool_connections": jobs + 2})
    source.sign_with(access_key.strip(), secret_key.strip(), token)
    return source


def _server_url(text: str, what: str) -> str:
    url = full_url(text.strip())
    try:
        check_url(url)
    except ValueError:  # the text is not repeated, because it may contain a secret
        raise ValueError(f"{what} must be a URL such as http://host:9000, without a user or password") from None
    if urlsplit(url).path != "/":
        raise ValueError(f"the URL of {what} must have no path: name the buckets separately")
    return url


def _bucket_names(source: Server) -> list[str]:
    names: list[str] = []
    after: Answer = {}
    while True:
        try:
            page = source.call("list_buckets", **after)
        except Failed as error:
            raise _fatal(error, f"cannot list the buckets of {source.url}") from error
        if "Buckets" not in page:
            raise OSError(errno.EPROTO, f"{source.url} is not an S3 server: give the port of its API, not its console")
        names += [one["Name"] for one in page["Buckets"]]
        if page.get("ContinuationToken") in (None, "", after.get("ContinuationToken")):
            return names
        after = {"ContinuationToken": page["ContinuationToken"]}


def _fatal(error: Failed, what: str) -> OSError:
    if isinstance(error, Refused):
        return OSError(errno.EACCES if error.status == 403 else errno.EPROTO, f"{what}: {error}")
    return ConnectionError(errno.ECONNABORTED, f"{what}: {error}; the same command continues the import")


def _import_bucket(dfs: Cluster, source: Bucket, target: Bucket, options: ImportOptions, reporter: Reporter) -> None:
    if not is_bucket_name(target.name):
        raise Failed(f"{NAME_RULE}: choose another with --as")
    next(source.versions(limit=1), None)  # create nothing for a bucket that cannot be read
    settings = Settings(dfs, source, target, options, lambda text: reporter.problem(ImportProblem(source.name, text)))
    earlier = settings.prepare()
    source, target, tally = settings.source, settings.target, Tally(options.progress, options.rate_bytes_s)
    objects = Objects(
        source, target, settings.features, tally, lambda text, one: reporter.note(source.name, text, one.key)
    )
    keys, problems = Keys(objects, earlier, options, tally, reporter), reporter.report().problem_count
    with Workers(1, tally) as measuring:
        if options.progress is not None:
            measuring.submit(partial(_measure, source, tally))
        with Workers(options.jobs, tally) as workers:
            for pair in files_and_directories_apart(with_hiding_keys(pairs(source, target))):
                if pair is None:
                    workers.drain()
                else:
                    workers.submit(partial(keys.run, pair))
    settings.finish(is_behind=keys.is_behind, is_complete=problems == reporter.report().problem_count)
    reporter.count(buckets=1)


def _measure(source: Bucket, tally: Tally) -> None:
    """Add up the bucket's size for the progress reports, while the import is already running."""
    with contextlib.suppress(Failed):  # the import's own listing reports that
        for version in source.versions():
            tally.check()
            tally.expect(version.size)
