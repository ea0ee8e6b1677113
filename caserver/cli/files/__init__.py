"""The files that commands read and write on this machine."""
