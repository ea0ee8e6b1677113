"""Joins the state with Raft."""
