//! The I/O that the bidder and the requester of the compute market share.
