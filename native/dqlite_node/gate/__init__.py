"""Authentication in front of libdqlite: TLS handshakes, logins, and the rights of peers."""
