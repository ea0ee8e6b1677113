"""The commands that change or seal the cluster secret."""
