"""Which machine a JWT names, and which auth methods and binding rules can tell machines and customers apart."""
