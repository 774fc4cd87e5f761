"""The log in Redis or PostgreSQL."""
