"""How users log in: with a password, with a link that sets one, or through an OIDC provider."""
