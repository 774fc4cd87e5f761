"""The HTTP file API: uploads, redirects to datanodes for downloads, listings, and changes to the tree."""
