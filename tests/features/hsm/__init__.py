"""CA keys in a device, through the provider ``pkcs11``."""
