"""The names of S3's actions and condition keys, as bucket policies spell them. Each request has one action."""

from __future__ import annotations

import enum
from itertools import takewhile
from typing import Final


class Action(enum.StrEnum):
    """An action on an object or, from CREATE_BUCKET on, on a bucket."""

    GET_OBJECT = "s3:GetObject"
    GET_OBJECT_VERSION = "s3:GetObjectVersion"
    GET_OBJECT_ATTRIBUTES = "s3:GetObjectAttributes"
    GET_OBJECT_VERSION_ATTRIBUTES = "s3:GetObjectVersionAttributes"
    PUT_OBJECT = "s3:PutObject"
    DELETE_OBJECT = "s3:DeleteObject"
    DELETE_OBJECT_VERSION = "s3:DeleteObjectVersion"
    GET_OBJECT_ACL = "s3:GetObjectAcl"
    GET_OBJECT_VERSION_ACL = "s3:GetObjectVersionAcl"
    PUT_OBJECT_ACL = "s3:PutObjectAcl"
    PUT_OBJECT_VERSION_ACL = "s3:PutObjectVersionAcl"
    GET_OBJECT_TAGGING = "s3:GetObjectTagging"
    GET_OBJECT_VERSION_TAGGING = "s3:GetObjectVersionTagging"
    PUT_OBJECT_TAGGING = "s3:PutObjectTagging"
    PUT_OBJECT_VERSION_TAGGING = "s3:PutObjectVersionTagging"
    DELETE_OBJECT_TAGGING = "s3:DeleteObjectTagging"
    DELETE_OBJECT_VERSION_TAGGING = "s3:DeleteObjectVersionTagging"
    GET_OBJECT_RETENTION = "s3:GetObjectRetention"
    PUT_OBJECT_RETENTION = "s3:PutObjectRetention"
    GET_OBJECT_LEGAL_HOLD = "s3:GetObjectLegalHold"
    PUT_OBJECT_LEGAL_HOLD = "s3:PutObjectLegalHold"
    BYPASS_GOVERNANCE_RETENTION = "s3:BypassGovernanceRetention"
    ABORT_MULTIPART_UPLOAD = "s3:AbortMultipartUpload"
    LIST_MULTIPART_UPLOAD_PARTS = "s3:ListMultipartUploadParts"

    CREATE_BUCKET = "s3:CreateBucket"
    DELETE_BUCKET = "s3:DeleteBucket"
    LIST_BUCKET = "s3:ListBucket"
    LIST_BUCKET_VERSIONS = "s3:ListBucketVersions"
    LIST_BUCKET_MULTIPART_UPLOADS = "s3:ListBucketMultipartUploads"
    GET_BUCKET_LOCATION = "s3:GetBucketLocation"
    GET_BUCKET_ACL = "s3:GetBucketAcl"
    PUT_BUCKET_ACL = "s3:PutBucketAcl"
    GET_BUCKET_CORS = "s3:GetBucketCORS"
    PUT_BUCKET_CORS = "s3:PutBucketCORS"
    GET_BUCKET_TAGGING = "s3:GetBucketTagging"
    PUT_BUCKET_TAGGING = "s3:PutBucketTagging"
    GET_BUCKET_POLICY = "s3:GetBucketPolicy"
    GET_BUCKET_POLICY_STATUS = "s3:GetBucketPolicyStatus"
    PUT_BUCKET_POLICY = "s3:PutBucketPolicy"
    DELETE_BUCKET_POLICY = "s3:DeleteBucketPolicy"
    GET_BUCKET_PUBLIC_ACCESS_BLOCK = "s3:GetBucketPublicAccessBlock"
    PUT_BUCKET_PUBLIC_ACCESS_BLOCK = "s3:PutBucketPublicAccessBlock"
    GET_BUCKET_VERSIONING = "s3:GetBucketVersioning"
    PUT_BUCKET_VERSIONING = "s3:PutBucketVersioning"
    GET_BUCKET_OBJECT_LOCK_CONFIGURATION = "s3:GetBucketObjectLockConfiguration"
    PUT_BUCKET_OBJECT_LOCK_CONFIGURATION = "s3:PutBucketObjectLockConfiguration"
    GET_LIFECYCLE_CONFIGURATION = "s3:GetLifecycleConfiguration"
    PUT_LIFECYCLE_CONFIGURATION = "s3:PutLifecycleConfiguration"
    GET_ENCRYPTION_CONFIGURATION = "s3:GetEncryptionConfiguration"
    PUT_ENCRYPTION_CONFIGURATION = "s3:PutEncryptionConfiguration"


OBJECT_ACTIONS: Final = frozenset(takewhile(lambda action: action is not Action.CREATE_BUCKET, Action))
OF_VERSION: Final = {
    Action(action.replace("ObjectVersion", "Object")): action for action in Action if "ObjectVersion" in action
}
"""The action that takes the place of another if the request has a version id."""

SOURCE_IP: Final = "aws:sourceip"
SECURE_TRANSPORT: Final = "aws:securetransport"
HEADER_FACTS: Final = {"aws:referer": "Referer", "aws:useragent": "User-Agent"} | {
    f"s3:x-amz-{name}": f"x-amz-{name}"
    for name in (
        "acl", "content-sha256", "copy-source", "metadata-directive", "storage-class", "server-side-encryption",
        "server-side-encryption-aws-kms-key-id", "server-side-encryption-customer-algorithm",
    )
}  # fmt: skip
"""The condition keys, in lower case, whose values are those of headers."""
