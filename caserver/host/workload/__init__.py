"""The agent on a service's host: it delivers identities as files, by SDS and by the Workload API."""
