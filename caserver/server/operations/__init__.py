"""Every operation between the servers, declared once: request, answer, permission, timeout and cluster level."""
