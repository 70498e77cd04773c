//! The External Secrets API and its controllers.
