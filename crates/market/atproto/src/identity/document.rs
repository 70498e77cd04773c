//! DID documents, which list an account's handle, signing key and PDS.

use crate::keys::decode_multibase;
use crate::{Curve, Did, Handle, PublicKey};
use serde::{Deserialize, Deserializer, Serialize};
use url::Url;

/// The fields of a DID document that the AT Protocol uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DidDocument {
    /// The DID that the document describes.
    pub id: Did,
    /// Other names that the account claims, as URIs.
    #[serde(default)]
    pub also_known_as: Vec<String>,
    /// Public keys.
    #[serde(default)]
    pub verification_method: Vec<VerificationMethod>,
    /// Service endpoints.
    #[serde(default)]
    pub service: Vec<Service>,
}

/// A public key in a DID document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VerificationMethod {
    /// `#name` or `DID#name`.
    pub id: String,
    /// The key format.
    #[serde(rename = "type")]
    pub kind: String,
    /// The DID that controls the key.
    #[serde(default)]
    pub controller: String,
    /// The key. Empty for formats that the AT Protocol does not use.
    #[serde(default)]
    pub public_key_multibase: String,
}

/// A service endpoint in a DID document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    /// `#name` or `DID#name`.
    pub id: String,
    /// The service type.
    #[serde(rename = "type", deserialize_with = "string_or_empty")]
    pub kind: String,
    /// The URL.
    #[serde(deserialize_with = "string_or_empty")]
    pub service_endpoint: String,
}

/// Services of other protocols may use lists and objects, which must not invalidate the document.
fn string_or_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(serde_json::Value::deserialize(deserializer)?.as_str().unwrap_or_default().into())
}

impl VerificationMethod {
    /// Decodes a key in the multikey format or one of the two legacy formats.
    pub fn public_key(&self) -> Option<PublicKey> {
        let curve = match self.kind.as_str() {
            "Multikey" => return PublicKey::from_multikey(&self.public_key_multibase).ok(),
            "EcdsaSecp256k1VerificationKey2019" => Curve::K256,
            "EcdsaSecp256r1VerificationKey2019" => Curve::P256,
            _ => return None,
        };
        PublicKey::from_sec1(curve, &decode_multibase(&self.public_key_multibase).ok()?).ok()
    }
}

impl DidDocument {
    /// Returns the handle that the account claims. [`Resolver::resolve`](super::Resolver::resolve) verifies it.
    pub fn claimed_handle(&self) -> Option<Handle> {
        self.also_known_as.iter().find_map(|uri| uri.strip_prefix("at://")?.parse().ok())
    }

    /// Returns the key that signs changes to the account's records, and its JWTs for other services.
    pub fn signing_key(&self) -> Option<PublicKey> {
        self.verification_method.iter().find(|method| self.fragment(&method.id) == Some("atproto"))?.public_key()
    }

    /// Returns the URL of the account's PDS.
    pub fn pds(&self) -> Option<Url> {
        self.service_endpoint("atproto_pds", "AtprotoPersonalDataServer")
    }

    /// Returns the URL of the service with the ID `#name` and the type `kind`.
    pub fn service_endpoint(&self, name: &str, kind: &str) -> Option<Url> {
        let service =
            self.service.iter().find(|service| self.fragment(&service.id) == Some(name) && service.kind == kind)?;
        service.service_endpoint.parse().ok()
    }

    fn fragment<'a>(&self, id: &'a str) -> Option<&'a str> {
        id.strip_prefix(self.id.as_str()).unwrap_or(id).strip_prefix('#')
    }
}
