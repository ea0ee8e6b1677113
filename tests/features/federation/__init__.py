"""Partners: other trust domains, their bundles, and the services that get them."""
