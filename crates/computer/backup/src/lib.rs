//! Archives of one cluster or of a whole server.
