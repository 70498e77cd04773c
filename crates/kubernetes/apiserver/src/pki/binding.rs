//! Names, in a certificate or a token, the things whose end also ends that credential.
//!
//! A token has them as claims. A certificate has them as subject alternative names, which a certificate request cannot
//! set.

use super::SubjectAltName;
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

const RESERVED_URI_PREFIX: &str = "urn:socialweb-computer:";
const NODE_CLAIM_URI_PREFIX: &str = "urn:socialweb-computer:node-claim:";
const PARENT_URI_PREFIX: &str = "urn:socialweb-computer:parent:";

/// The NodeClaim and parent certificate that the authenticator checks before it accepts a credential.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    /// The UID of the NodeClaim of the node to which the credential was issued.
    #[serde(rename = "socialweb.computer/node-claim", default, skip_serializing_if = "Option::is_none")]
    pub(crate) node_claim: Option<String>,
    /// The serial number of the account's workspace certificate from which the credential is derived.
    #[serde(rename = "socialweb.computer/parent", default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<String>,
}

impl Binding {
    /// Reads the binding of a certificate.
    pub(crate) fn of_certificate(certificate: &X509Certificate<'_>) -> Self {
        let extension = certificate.subject_alternative_name().ok().flatten();
        let find = |prefix: &str| {
            extension.iter().flat_map(|extension| &extension.value.general_names).find_map(|name| match name {
                GeneralName::URI(uri) => uri.strip_prefix(prefix).map(str::to_owned),
                _ => None,
            })
        };
        Self { node_claim: find(NODE_CLAIM_URI_PREFIX), parent: find(PARENT_URI_PREFIX) }
    }

    /// Replaces the reserved names among the `requested` ones with those of this binding.
    pub(super) fn alternative_names(&self, requested: &[SubjectAltName]) -> Vec<SubjectAltName> {
        let is_reserved =
            |name: &SubjectAltName| matches!(name, SubjectAltName::Uri(uri) if uri.starts_with(RESERVED_URI_PREFIX));
        let mut names: Vec<_> = requested.iter().filter(|name| !is_reserved(name)).cloned().collect();
        for (prefix, value) in [(NODE_CLAIM_URI_PREFIX, &self.node_claim), (PARENT_URI_PREFIX, &self.parent)] {
            names.extend(value.as_ref().map(|value| SubjectAltName::Uri(format!("{prefix}{value}"))));
        }
        names
    }
}
