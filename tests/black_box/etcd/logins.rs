//! Passwords, tokens, certificates, and roles.
