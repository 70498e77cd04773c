//! The agent that runs in a rented general-purpose VM.
