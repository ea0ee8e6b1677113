"""The codes and values of steps and warnings."""
