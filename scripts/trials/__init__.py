"""Long runs that look for faults: simulator, torture, drills, soak tests and fuzzers."""
