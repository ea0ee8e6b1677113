"""The leader's decisions on tokens, policies, logins and hosts."""
