//! AT Protocol client: identity resolution, XRPC, service auth and OAuth.
