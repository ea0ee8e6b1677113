"""ML-DSA roots and leaves, and the trial that leads a mesh there."""
