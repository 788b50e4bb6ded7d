"""Real applications behind nginx, and behind its imported file."""
