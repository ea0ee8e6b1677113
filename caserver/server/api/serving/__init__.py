"""The way from a request to its answer: find the route, check the caller, call the handler."""
