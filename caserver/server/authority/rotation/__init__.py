"""Every change of root, intermediate or settings: plan, announce, prepare, prove, activate."""
