"""Who has a leaf, and how far each holder has followed the roots."""
