"""The leader's work without a request: renewals, cleanups, health checks and the forecast."""
