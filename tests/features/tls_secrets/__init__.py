"""The signer keeps Secrets, and checks their pods."""
