"""What commands print when they succeed or are blocked: progress, warnings that apply, and the result, each once."""
