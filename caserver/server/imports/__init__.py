"""Converts the data of other programs into a state: snapshots of Consul, and the files of the first release."""
