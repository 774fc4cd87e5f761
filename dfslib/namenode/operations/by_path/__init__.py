"""The operations by path, which HTTP, `/tree`, S3, WebDAV and drop boxes share. namenode/files/ runs them."""
