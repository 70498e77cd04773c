//! The XRPC cluster API and the web console.
