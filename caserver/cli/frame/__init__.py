"""What every command is made of: its flags, its row in the table, and its waits."""
