"""The commands about tokens, policies, logins and hosts."""
