//! S3 buckets, in which storage pools keep backups.

use core::net::Ipv6Addr;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::{Invalid, Level, Secret, Timestamp};

/// Longest name, prefix or credential, bytes. A key in S3 has at most 1024, with the name of the object.
const TEXT_BYTES_MAX: usize = 512;
/// Longest list of certificates, bytes: every host is sent it.
const CA_BYTES_MAX: u64 = 16 << 10;
/// Longest lock, days: ten years. Nobody can lift one that was set by mistake.
const LOCK_DAYS_MAX: u64 = 3_660;
/// Providers whose endpoints are called `s3.REGION.DOMAIN`.
const REGIONAL_DOMAINS: [&str; 3] = ["amazonaws.com", "backblazeb2.com", "wasabisys.com"];

/// An existing bucket on a server that speaks S3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Bucket {
    /// URL of the server, without the bucket: `https://HOST[:PORT]`, or the same with `http`.
    pub endpoint: String,
    /// Name of the bucket.
    pub bucket: String,
    /// Folder of the pool in the bucket, without a slash at either end. Empty: its root.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// Region. Empty: the one in an endpoint of AWS, Backblaze or Wasabi, otherwise `us-east-1`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// Address the bucket as `BUCKET.HOST` instead of `HOST/BUCKET`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_hosted: bool,
    /// The server's certificate or its issuer's, as PEM. Empty: the authorities that each host trusts.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca: String,
    /// Access key ID. It is never shown.
    pub access_key: Secret,
    /// Secret access key. It is never shown.
    pub secret_key: Secret,
    /// Nobody can delete a new backup or its data for at least so many days. The bucket must have object lock. None: they are not locked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_days: Option<u32>,
    /// Read the bucket as it was at this time, from the versions of its objects. Only in a followed pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<Timestamp>,
}

impl S3Bucket {
    /// The region for which requests are signed.
    #[must_use]
    pub fn region(&self) -> &str {
        if !self.region.is_empty() {
            return &self.region;
        }
        let named = self.endpoint.strip_prefix("https://s3.").and_then(|host| host.split_once('.'));
        named
            .filter(|(_, domain)| REGIONAL_DOMAINS.contains(domain))
            .map_or("us-east-1", |(region, _)| region)
    }

    /// The lowest feature level at which every controller and agent can read it.
    #[must_use]
    pub const fn level(&self) -> Level {
        if self.lock_days.is_some() || self.as_of.is_some() {
            Level::OBJECT_LOCK
        } else {
            Level::OFF_SITE_BACKUPS
        }
    }

    /// Refuses settings with which no request can succeed.
    pub fn validate(&self) -> Result<(), Invalid> {
        self.validate_location()?;
        in_range("lock_days", self.lock_days.unwrap_or(1).into(), 1..=LOCK_DAYS_MAX)?;
        if !self.region.is_empty() && !is_word(&self.region) {
            return Err(Invalid::new("region", "is not the name of a region", "one like eu-central-1"));
        }
        in_range("ca (bytes)", self.ca.len() as u64, 0..=CA_BYTES_MAX)?;
        if !self.ca.is_empty() && (!self.ca.contains("BEGIN CERTIFICATE") || self.ca.contains("PRIVATE KEY"))
        {
            return Err(Invalid::new(
                "ca",
                "has no certificate, or has a private key",
                "certificates as PEM",
            ));
        }
        for (field, text) in
            [("access_key", self.access_key.expose()), ("secret_key", self.secret_key.expose())]
        {
            if !(1..=TEXT_BYTES_MAX).contains(&text.len()) || text.contains(char::is_control) {
                return Err(Invalid::new(field, "is empty, too long, or not one line", "the key alone"));
            }
        }
        Ok(())
    }

    fn validate_location(&self) -> Result<(), Invalid> {
        // The text is not quoted: it may have a password in it.
        if !matches!(self.endpoint.split_once("://"), Some(("http" | "https", server)) if is_server(server)) {
            let expected = "https://HOST[:PORT], such as https://s3.eu-central-1.amazonaws.com";
            return Err(Invalid::new("endpoint", "is not the URL of a server", expected));
        }
        let letters = "letters, digits, dots, dashes and underscores";
        if !is_word(&self.bucket) {
            return Err(Invalid::new("bucket", "is missing or invalid", format!("a name of {letters}")));
        }
        if !self.prefix.is_empty()
            && (self.prefix.len() > TEXT_BYTES_MAX || !self.prefix.split('/').all(is_word))
        {
            return Err(Invalid::new(
                "prefix",
                "is invalid",
                format!("names of {letters}, with slashes only between them"),
            ));
        }
        Ok(())
    }
}

/// Is it a name that a URL takes as it is?
fn is_word(text: &str) -> bool {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_plain && text.len() <= TEXT_BYTES_MAX && !["", ".", ".."].contains(&text)
}

fn is_server(text: &str) -> bool {
    let with_port = text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    let host = with_port.map_or(text, |(host, _)| host);
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    bracketed.map_or_else(|| is_word(host), |address| address.parse::<Ipv6Addr>().is_ok())
}

impl FromStr for S3Bucket {
    type Err = Invalid;

    /// Reads `[https://]HOST[:PORT]/BUCKET[/PREFIX]`.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
        if scheme.eq_ignore_ascii_case("s3") {
            return Err(Invalid::new(
                "endpoint",
                "an s3:// URL names no server",
                "https://HOST/BUCKET[/PREFIX]",
            ));
        }
        let mut parts = rest.split('/').filter(|part| !part.is_empty());
        let location = Self {
            endpoint: format!("{scheme}://{}", parts.next().unwrap_or_default()).to_ascii_lowercase(),
            bucket: parts.next().unwrap_or_default().to_owned(),
            prefix: parts.collect::<Vec<_>>().join("/"),
            ..Self::default()
        };
        location.validate_location().map(|()| location)
    }
}

impl fmt::Display for S3Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "{}/{}{slash}{}", self.endpoint, self.bucket, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_location_is_read_or_refused_by_field() {
        for (typed, expected) in [
            (" HTTPS://S3.Example.org:9000/vms//Site/a/ ", "https://s3.example.org:9000/vms/Site/a"),
            ("nas/vms", "https://nas/vms"),
            ("http://[::1]:8333/vms", "http://[::1]:8333/vms"),
            ("s3://vms/site", "endpoint"),
            ("https://key:secret@nas/vms", "endpoint"),
            ("https://nas:99999/vms", "endpoint"),
            ("https://nas/", "bucket"),
            ("https://nas/vms/../other", "prefix"),
        ] {
            assert_eq!(typed.parse::<S3Bucket>().map_or_else(|e| e.field, |read| read.to_string()), expected);
        }
    }

    #[test]
    fn known_endpoints_name_their_region() {
        let region = |typed: &str| typed.parse::<S3Bucket>().unwrap().region().to_owned();
        assert_eq!(region("s3.eu-west-1.amazonaws.com/vms"), "eu-west-1");
        assert_eq!([region("s3.amazonaws.com/vms"), region("s3.site.example.org/vms")], ["us-east-1"; 2]);
    }

    proptest! {
        #[test]
        fn a_location_reads_back(typed in "(https?://)?[a-zA-Z]{1,5}(:[1-9])?(/{1,2}[a-zA-Z_-]{1,4}){1,4}/?") {
            let read: S3Bucket = typed.parse().unwrap();
            prop_assert_eq!(read.to_string().parse(), Ok(read));
        }
    }
}
