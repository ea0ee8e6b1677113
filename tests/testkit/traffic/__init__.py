"""Clients that send requests and make handshakes while a test changes the servers."""
