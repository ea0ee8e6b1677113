"""The workload agent and its parts in the process of the test."""
