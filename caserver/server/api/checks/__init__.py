"""The verdict on the health of the cluster: ``gathering`` collects the facts, ``handler`` shows the findings, ``tally`` counts them."""
