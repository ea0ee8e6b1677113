"""JWT-SVIDs: their keys, their tokens, and the cache of the workload agent."""
