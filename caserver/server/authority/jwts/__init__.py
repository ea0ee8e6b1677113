"""JWT-SVIDs: signs them, and keeps their keys."""
