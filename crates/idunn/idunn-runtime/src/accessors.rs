//! Accessors and constants that give descriptive names to public fields and enum variants.
//!
//! The fields and variants themselves keep their original names, which are part of the stable API. Code outside the
//! module that defines a type should use the names here.
//!
//! Idunn is the deployment daemon. An *instance* is one process that it starts, which gets its own signing key.

// The constants stand in for enum variants, also in patterns, so they are named like variants.
#![allow(non_upper_case_globals)]

use crate::{
    Challenge, Digest, Health, HealthReport, IdentityBundle, IdentityId, InstanceCertificate, Lease, ProcessSpec,
    RequestError, Role, Route, SigningKey, StartupConfig,
};

impl IdentityBundle {
    /// Creates a value from its fields.
    #[must_use]
    pub fn new(spec: ProcessSpec, certificate: InstanceCertificate) -> Self {
        Self { expected: spec, activation: certificate }
    }

    /// The release and configuration that the process should run.
    #[must_use]
    pub fn spec(&self) -> &ProcessSpec {
        &self.expected
    }

    /// The daemon's signed record of this process's ID and public key.
    #[must_use]
    pub fn certificate(&self) -> &InstanceCertificate {
        &self.activation
    }
}

impl StartupConfig {
    /// This instance's key.
    #[must_use]
    pub fn instance_key(&self) -> &SigningKey {
        &self.activation_key
    }
}

impl Challenge {
    /// The creation time, in Unix milliseconds.
    #[must_use]
    pub fn sent_at(&self) -> u64 {
        self.asked_at
    }
}

impl InstanceCertificate {
    /// Digest of the [`ProcessSpec`] record.
    #[must_use]
    pub fn spec_digest(&self) -> Digest {
        self.expected
    }
}

impl Lease {
    /// Digest of the [`ProcessSpec`] record.
    #[must_use]
    pub fn spec_digest(&self) -> Digest {
        self.expected
    }

    /// Digest of the [`InstanceCertificate`] record.
    #[must_use]
    pub fn certificate_digest(&self) -> Digest {
        self.activation
    }
}

impl HealthReport {
    /// Digest of the [`ProcessSpec`] record.
    #[must_use]
    pub fn spec_digest(&self) -> Digest {
        self.expected
    }

    /// Sets [`Self::spec_digest()`].
    pub fn set_spec_digest(&mut self, value: Digest) {
        self.expected = value;
    }

    /// Digest of the [`InstanceCertificate`] record.
    #[must_use]
    pub fn certificate_digest(&self) -> Digest {
        self.activation
    }

    /// Sets [`Self::certificate_digest()`].
    pub fn set_certificate_digest(&mut self, value: Digest) {
        self.activation = value;
    }

    /// The reported health.
    #[must_use]
    pub fn health(&self) -> Health {
        self.state
    }

    /// The identity of the instance key.
    #[must_use]
    pub fn instance_signer(&self) -> IdentityId {
        self.activation_signer
    }

    /// Sets [`Self::instance_signer()`].
    pub fn set_instance_signer(&mut self, value: IdentityId) {
        self.activation_signer = value;
    }
}

impl Route {
    /// The private address on which this process listens.
    #[must_use]
    pub fn private_endpoint(&self) -> &str {
        &self.candidate_endpoint
    }
}

impl Role {
    /// A key generated for one process. Idunn does not retain it.
    pub const Instance: Self = Self::Activation;
}

impl RequestError {
    /// The service runs without Idunn and has no health report.
    pub const Standalone: Self = Self::Alone;
}
