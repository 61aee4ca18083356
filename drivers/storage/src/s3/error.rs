//! Why a request to S3 has failed, and whether to repeat it.

use reqwest::StatusCode;
use thiserror::Error;
use tokio::time::error::Elapsed;

/// Most characters of a server's text in a message, which the cluster stores.
const TEXT_CHARS_MAX: usize = 200;
/// A signature is valid only for some minutes after the time of the host that has made it.
const WRONG_CLOCK: &str = "the clocks of this host and of the server differ";

/// A request to S3 that has failed for good.
#[derive(Debug, Error)]
#[error("{url}: {cause}")]
pub struct S3Error {
    pub(super) url: String,
    pub(super) cause: Cause,
}

#[derive(Debug, Error)]
pub(super) enum Cause {
    #[error("{0}")]
    Settings(String),
    #[error("{0}")]
    Network(String),
    #[error("the server does not respond")]
    Timeout(#[from] Elapsed),
    #[error("{message} ({})", if code.is_empty() { status.as_str() } else { code })]
    Refused { status: StatusCode, code: String, message: String },
    #[error("the server's list of objects cannot be used: {0}")]
    List(String),
}

impl From<reqwest::Error> for Cause {
    /// Keeps only the root cause. The URL has a signature.
    fn from(error: reqwest::Error) -> Self {
        let error: &dyn std::error::Error = &error.without_url();
        let root = std::iter::successors(Some(error), |error| error.source()).last();
        Self::Network(root.unwrap_or(error).to_string())
    }
}

impl Cause {
    pub(super) fn refused(status: StatusCode, xml: &str) -> Self {
        let (code, original) = (element(xml, "Code"), element(xml, "Message"));
        let message = match code.as_str() {
            "NoSuchBucket" => "the bucket does not exist; create it first",
            "InvalidAccessKeyId" => "the server does not know the access key",
            "SignatureDoesNotMatch" => "the secret key or the region is wrong",
            "RequestTimeTooSkewed" => WRONG_CLOCK,
            "AccessDenied" if ["has expired", "not valid yet"].iter().any(|text| original.contains(text)) => {
                WRONG_CLOCK
            }
            _ if status.is_redirection() => "the bucket is at another endpoint, or in another region",
            _ if original.is_empty() => status.canonical_reason().unwrap_or("refused"),
            _ => &original,
        };
        Self::Refused { status, code, message: message.to_owned() }
    }

    /// A bare 404 may come from a proxy, and says nothing of the object.
    pub(super) fn is_no_such_key(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code == "NoSuchKey")
    }

    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Network(_) | Self::Timeout(_) => true,
            Self::Refused { status, code, .. } => {
                matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
                    || ["RequestTimeout", "BadDigest", "IncompleteBody", "OperationAborted"]
                        .contains(&code.as_str())
            }
            Self::Settings(_) | Self::List(_) => false,
        }
    }
}

/// The printable text of the first element of this name. Empty: there is none. Proxies respond with anything, so this needs no valid XML.
pub(super) fn element(xml: &str, name: &str) -> String {
    let rest = xml.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    rest.chars().take_while(|c| *c != '<').filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect()
}
