"""Tokens, policies and the ACL mode, as callers see them."""
