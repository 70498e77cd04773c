//! Secret storage for components, and encryption at rest.
