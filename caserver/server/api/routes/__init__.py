"""The table of all routes, and the OpenAPI document that is derived from it."""
