"""Names and lifetimes that operators grant to services and hosts."""
