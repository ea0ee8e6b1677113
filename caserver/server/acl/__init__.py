"""Access control without side effects: permissions, rules, auth methods and decisions."""
