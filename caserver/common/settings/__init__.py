"""Reads settings files in HCL or JSON, for the server, the workload agent and the signer."""
