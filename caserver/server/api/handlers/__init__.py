"""One function for each route: read the request, ask this server or the leader, return a document."""
