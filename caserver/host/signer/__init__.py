"""The signer: a client of the servers that gives the pods of a Kubernetes cluster their leaves and roots."""
