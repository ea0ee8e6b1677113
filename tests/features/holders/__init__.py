"""The holders of leaves: receipts, reports, and the evidence that commands take from them."""
