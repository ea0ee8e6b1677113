"""Help, the manual, and completion in shells."""
