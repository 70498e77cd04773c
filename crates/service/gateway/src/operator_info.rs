//! The operator's contact address and legal documents, and the method that publishes them.

use crate::Result;
use crate::methods::{AnonymousCall, omit_nulls};
use atproto::Url;
use serde_json::{Value, json};

/// The information that a server publishes about its operator.
#[derive(Clone, Debug, Default)]
pub struct OperatorInfo {
    /// An email address or an HTTP URL, for abuse reports and appeals.
    pub contact: Option<String>,
    /// The terms of service.
    pub terms_url: Option<Url>,
    /// The privacy policy.
    pub privacy_url: Option<Url>,
}

/// `describeGateway`.
pub(crate) async fn describe_gateway(AnonymousCall { gateway, .. }: AnonymousCall) -> Result<Value> {
    let OperatorInfo { contact, terms_url, privacy_url } = &gateway.options.operator_info;
    Ok(omit_nulls(json!({
        "did": gateway.site.did(),
        "contact": contact,
        "termsOfService": terms_url,
        "privacyPolicy": privacy_url,
    })))
}
