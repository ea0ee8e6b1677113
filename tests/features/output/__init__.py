"""The output of commands that succeed or are blocked: progress, warnings that apply, and the result, each once."""
