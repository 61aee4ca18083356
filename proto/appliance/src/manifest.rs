//! The manifest of an OVF package: lines of `SHA256(FILE)= DIGEST`.

use dunlin_model::{Invalid, hex};
use schemars::JsonSchema;
use serde::Serialize;

use crate::text;

/// A hash function of manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ImportHash")]
pub enum Algorithm {
    /// Of OVF 1.
    Sha1,
    /// Of OVF 2.
    Sha256,
    /// vSphere writes it on request.
    Sha512,
}

/// The checksum of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ImportChecksum")]
pub struct Checksum {
    /// Name of the file.
    pub file: String,
    /// The hash function.
    pub algorithm: Algorithm,
    /// The digest, in lower-case hex digits.
    pub digest: String,
}

/// Reads a manifest. `name` is that of its file.
///
/// # Errors
/// Names a line that is no checksum.
pub fn parse(name: &str, bytes: &[u8]) -> Result<Vec<Checksum>, Invalid> {
    let text =
        text::decode(bytes).map_err(|_| Invalid::new(name, "is not a manifest", "text of at most 1 MiB"))?;
    let lines =
        text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let refuse = |number: usize| {
        let allowed = "SHA1, SHA256 or SHA512, as in `SHA256(disk.vmdk)= DIGEST`";
        Invalid::new(name, format!("line {number} is not a checksum"), allowed)
    };
    let checksums = lines.map(|(line, number)| checksum(line).ok_or_else(|| refuse(number)));
    // `sha256sum --tag * >web.mf` lists the manifest itself, whose checksum cannot be right.
    checksums
        .filter(|read| !read.as_ref().is_ok_and(|checksum| checksum.file.to_lowercase().ends_with(".mf")))
        .collect()
}

fn checksum(line: &str) -> Option<Checksum> {
    let (algorithm, rest) = line.split_once('(')?;
    let (file, digest) = rest.rsplit_once(')')?;
    // OpenSSL 3 writes `SHA2-256`.
    let (algorithm, bytes) =
        match algorithm.trim().to_uppercase().replace("SHA2-", "SHA").replace('-', "").as_str() {
            "SHA1" => (Algorithm::Sha1, 20),
            "SHA256" => (Algorithm::Sha256, 32),
            "SHA512" => (Algorithm::Sha512, 64),
            _ => return None,
        };
    let digest = digest.trim().strip_prefix('=')?.trim().to_lowercase();
    hex::is_bytes(&digest, bytes).then(|| Checksum { file: file.to_owned(), algorithm, digest })
}

/// The line for a file with this SHA-256.
#[must_use]
pub fn line(file: &str, sha256: &[u8]) -> String {
    format!("SHA256({file})= {}\n", hex::encode(sha256))
}
