//! The causes of a failed sign-in at an issuer, and the settings that fix them.
//!
//! The browser receives only the name of a [`Problem`], for which the console requests the message. A link can therefore
//! not make the sign-in page show its own text. The issuer's explanation goes to the log.

use serde::Deserialize;

const MAX_DETAIL_CHARS: usize = 500;

/// The variant names are the values of `error` in the console's URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum Problem {
    SignInDeclined,
    IssuerUnavailable,
    DiscoveryInvalid,
    WrongIssuer,
    AuthorizationFailed,
    ScopeRefused,
    ClientRefused,
    CodeRefused,
    SignatureUnsupported,
    IdTokenInvalid,
    UserinfoInvalid,
    GroupsMissing,
    GroupsOverage,
    GroupsWithoutPath,
    AddressUnverified,
    MembershipNotFound,
    NotAdmitted,
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {detail}", .problem.cause())]
pub(super) struct Failure {
    pub(super) problem: Problem,
    detail: String,
}

impl Problem {
    pub(super) fn with(self, detail: impl ToString) -> Failure {
        let detail = detail.to_string().chars().filter(|c| !c.is_control()).take(MAX_DETAIL_CHARS).collect();
        Failure { problem: self, detail }
    }

    pub(super) fn code(self) -> String {
        format!("{self:?}")
    }

    /// The text for the person who is signing in.
    pub(super) fn message(self) -> String {
        format!("{}. The operator can {}", self.cause(), self.fix())
    }

    fn cause(self) -> &'static str {
        match self {
            Self::SignInDeclined => "the sign-in was cancelled, or the issuer has denied it",
            Self::IssuerUnavailable => "the issuer is unreachable or failing",
            Self::DiscoveryInvalid => "the issuer's discovery document is missing or describes another issuer",
            Self::WrongIssuer => "the response came from another issuer",
            Self::AuthorizationFailed => "the issuer refused the request to sign in",
            Self::ScopeRefused => "the issuer refused a scope",
            Self::ClientRefused => "the issuer refused this gateway's credentials",
            Self::CodeRefused => "the issuer refused to issue tokens",
            Self::SignatureUnsupported => "the issuer does not sign its tokens with a published RSA or ECDSA key",
            Self::IdTokenInvalid => "the issuer's ID token is not valid for this sign-in",
            Self::UserinfoInvalid => "the issuer's userinfo is unreadable or describes another person",
            Self::GroupsMissing => "you are not admitted, and the issuer named none of your groups",
            Self::GroupsOverage => "you are not admitted, and have too many groups for the issuer's token",
            Self::GroupsWithoutPath => "you are not admitted, and the issuer named your groups without their paths",
            Self::AddressUnverified => "you are not admitted, because the issuer has not verified your address",
            Self::MembershipNotFound => "GitHub shows no active membership in an admitted organization or team",
            Self::NotAdmitted => "you are not admitted to this gateway",
        }
    }

    pub(super) fn fix(self) -> &'static str {
        match self {
            Self::SignInDeclined => "check that the issuer lets you use this application",
            Self::IssuerUnavailable => "check that the issuer runs, and its `url` and `ca-file`",
            Self::DiscoveryInvalid | Self::WrongIssuer => "set `url` to the value of `iss` in the issuer's tokens",
            Self::AuthorizationFailed => "check `client-id`, `scopes`, and that the client may use the code flow",
            Self::ScopeRefused => "set `scopes` to those that the issuer allows this client",
            Self::ClientRefused => {
                "check `client-id` and `client-secret-file`, and that the client may use client_secret_basic"
            }
            Self::CodeRefused => {
                "check the client's redirect URI. If you have more than 100 groups, the issuer may need a filter for \
                 the claim of `groups-claim`"
            }
            Self::SignatureUnsupported => "choose a signing key with RS256 or ES256 for the client, at the issuer",
            Self::IdTokenInvalid => "find the cause in the server's log, and check `client-id` and the server's clock",
            Self::UserinfoInvalid => "turn off signed userinfo responses for the client, and check `scopes`",
            Self::GroupsMissing => {
                "add you to a group of `allow-groups`, or make the issuer send the claim of `groups-claim`, which can \
                 need a mapper or an entry in `scopes`"
            }
            Self::GroupsOverage => {
                "limit the claim to the groups that are assigned to the application, or use app roles with \
                 `groups-claim = \"roles\"`"
            }
            Self::GroupsWithoutPath => "turn on \"Full group path\" in the client's group mapper",
            Self::AddressUnverified => "make the issuer send email_verified, or admit you with `allow-groups`",
            Self::MembershipNotFound => {
                "check that you have joined an entry of `allow-groups`, and that the organization has approved the \
                 OAuth app"
            }
            Self::NotAdmitted => "admit you with `allow-groups`, `allow-domains` or `allow-subjects`",
        }
    }
}

impl Failure {
    /// Converts the OAuth error in a callback.
    pub(super) fn of_authorization(error: &str, description: &str) -> Self {
        let problem = match error {
            "access_denied" => Problem::SignInDeclined,
            "invalid_scope" => Problem::ScopeRefused,
            "temporarily_unavailable" => Problem::IssuerUnavailable,
            _ => Problem::AuthorizationFailed,
        };
        problem.with(format!("{error} {description}"))
    }

    /// Converts the OAuth error of a token endpoint.
    pub(super) fn of_token_request(error: &str, description: &str) -> Self {
        let problem = match error {
            "invalid_client" | "unauthorized_client" | "incorrect_client_credentials" => Problem::ClientRefused,
            "invalid_scope" => Problem::ScopeRefused,
            _ => Problem::CodeRefused,
        };
        problem.with(format!("{error} {description}"))
    }
}
