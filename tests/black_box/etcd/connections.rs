//! TLS, host names, and WebSocket.
