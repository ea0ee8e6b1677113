"""Commands that run in the process of the test, and the servers and machines that they meet."""
