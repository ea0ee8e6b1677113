"""The known issuers of JWTs, and the settings that are unsafe with them."""
