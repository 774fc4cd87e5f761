"""Client authentication and authorization: tokens, their rights and scopes, and rate limits."""
