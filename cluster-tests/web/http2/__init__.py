"""Real HTTP/2 clients across an apply and an upgrade: `make http2-check`."""
