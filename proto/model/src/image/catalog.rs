//! The catalog of images: names such as `debian:13` for the publishers' own URLs and checksum files.

use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::arch::Arch;
use crate::invalid::{in_range, shortened};
use crate::{Invalid, Name};

/// Most entries of a catalog, which is a part of the cluster's spec.
const IMAGES_MAX: u64 = 256;
/// Longest URL of an import, bytes. Signed URLs of object stores have about half as many.
const URL_BYTES_MAX: u64 = 4_096;
/// Longest name or user, bytes. The name of an image is made of the first.
const WORD_BYTES_MAX: usize = 40;

/// The images that can be imported by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImageCatalog {
    /// The first entry of a name is taken if no architecture is asked for. In the cluster's spec, none means the built-in ones.
    #[serde(default)]
    pub images: Vec<CatalogImage>,
}

/// One image for one architecture.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CatalogImage {
    /// As in `debian:13`.
    pub name: String,
    /// Architecture of the VMs that can boot it.
    pub arch: Arch,
    /// Where its newest version is.
    pub url: String,
    /// A file with the SHA-256 or SHA-512 of that, as `sha256sum` writes it with or without `--tag`. None: it is not checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksums_url: Option<String>,
    /// The user that cloud-init sets up in it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
}

impl ImageCatalog {
    /// The catalog of a cluster whose admins have not replaced it.
    #[must_use]
    pub fn built_in() -> Self {
        let mut images = Vec::new();
        for (arch, deb, rpm) in [(Arch::X86_64, "amd64", "x86_64"), (Arch::Aarch64, "arm64", "aarch64")] {
            let mut add = |(user, version): (&str, &str), folder: String, file: &str, sums: &str| {
                let (url, checksums_url) =
                    (format!("https://{folder}/{file}"), Some(format!("https://{folder}/{sums}")));
                images.push(CatalogImage {
                    name: format!("{user}:{version}"),
                    arch,
                    url,
                    checksums_url,
                    user: user.to_owned(),
                });
            };
            for (version, code) in [("13", "trixie"), ("12", "bookworm")] {
                let file = format!("debian-{version}-generic-{deb}.qcow2");
                add(
                    ("debian", version),
                    format!("cloud.debian.org/images/cloud/{code}/latest"),
                    &file,
                    "SHA512SUMS",
                );
            }
            for version in ["24.04", "22.04"] {
                let file = format!("ubuntu-{version}-server-cloudimg-{deb}.img");
                add(
                    ("ubuntu", version),
                    format!("cloud-images.ubuntu.com/releases/{version}/release"),
                    &file,
                    "SHA256SUMS",
                );
            }
            for version in ["10", "9"] {
                let file = format!("AlmaLinux-{version}-GenericCloud-latest.{rpm}.qcow2");
                add(
                    ("almalinux", version),
                    format!("repo.almalinux.org/almalinux/{version}/cloud/{rpm}/images"),
                    &file,
                    "CHECKSUM",
                );
                let file = format!("Rocky-{version}-GenericCloud-Base.latest.{rpm}.qcow2");
                add(
                    ("rocky", version),
                    format!("dl.rockylinux.org/pub/rocky/{version}/images/{rpm}"),
                    &file,
                    &format!("{file}.CHECKSUM"),
                );
            }
        }
        images.sort_by(|a, b| a.name.cmp(&b.name));
        Self { images }
    }

    /// Has it no entries?
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.images.is_empty()
    }

    /// The entry of a name, whatever its letter case.
    pub fn find(&self, name: &str, arch: Option<Arch>) -> Result<&CatalogImage, Invalid> {
        let fitting = || self.images.iter().filter(|image| arch.is_none_or(|arch| arch == image.arch));
        fitting().find(|image| image.name.eq_ignore_ascii_case(name.trim())).ok_or_else(|| {
            let names = std::collections::BTreeSet::from_iter(fitting().map(|image| image.name.as_str()));
            let of = arch.map(|arch| format!(" for {arch}")).unwrap_or_default();
            let problem = format!("the catalog has no {:?}{of}", shortened(name, WORD_BYTES_MAX));
            Invalid::new(
                "image",
                problem,
                Vec::from_iter(names.into_iter().chain(["NAME and a file or URL"])).join(", "),
            )
        })
    }

    /// Refuses too many entries, an invalid one, and one that an earlier one would hide.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("images", self.images.len() as u64, 0..=IMAGES_MAX)?;
        self.images.iter().enumerate().try_for_each(|(at, image)| {
            let is_same = |other: &CatalogImage| {
                other.arch == image.arch && other.name.eq_ignore_ascii_case(&image.name)
            };
            let result = match self.images[..at].iter().any(is_same) {
                true => Err(Invalid::new("name", "is there twice for this architecture", "each name once")),
                false => image.validate(),
            };
            result.map_err(|e| e.under(&format!("images[{at}]")))
        })
    }
}

impl CatalogImage {
    /// The name that an image gets from it, as in `debian-13` or `debian-13-aarch64`.
    pub fn image_name(&self) -> Result<Name, Invalid> {
        let tail = if self.arch == Arch::X86_64 { String::new() } else { format!("-{}", self.arch) };
        format!("{}{tail}", self.name.to_ascii_lowercase().replace(':', "-")).parse()
    }

    fn validate(&self) -> Result<(), Invalid> {
        in_range("name (bytes)", self.name.len() as u64, 1..=WORD_BYTES_MAX as u64)?;
        in_range("user (bytes)", self.user.len() as u64, 0..=WORD_BYTES_MAX as u64)?;
        self.image_name()
            .map_err(|_| Invalid::new("name", "is not valid", "a name and a version, as in debian:13"))?;
        let checksums = self.checksums_url.iter().map(|url| ("checksums_url", url));
        std::iter::once(("url", &self.url)).chain(checksums).try_for_each(|(field, url)| {
            // A password with a slash ends the URL's host before its @.
            if url.contains('@') {
                let problem = "has a user or password, which every user could read in the catalog";
                return Err(Invalid::new(field, problem, "a URL without them, and with %40 for any other @"));
            }
            validate_web_url(field, url)
        })
    }
}

/// The URL without the user and password before its host.
#[must_use]
pub fn without_login(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    format!("{scheme}://{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}

pub(crate) fn validate_web_url(field: &str, url: &str) -> Result<(), Invalid> {
    in_range(&format!("{field} (bytes)"), url.len() as u64, 1..=URL_BYTES_MAX)?;
    let scheme = url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
    if matches!(scheme.as_deref(), Some("http" | "https")) {
        return Ok(());
    }
    Err(Invalid::new(field, format!("{url:?} is not an HTTP or HTTPS URL"), "http://... or https://..."))
}

/// The SHA-256 or SHA-512 of the file at `url` in a checksum file, as hex digits in lower case. Other lines, such as those of a
/// signature, are ignored. Of the files with its name, one without a folder comes first.
#[must_use]
pub fn checksum_of(url: &str, checksums: &str) -> Option<String> {
    let base_name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let file = percent_decode_str(&base_name(url.split(['?', '#']).next()?)).decode_utf8_lossy().into_owned();
    let found = checksums.trim_start_matches('\u{feff}').lines().map(str::trim).filter_map(|line| {
        let (name, digest) = match line.rsplit_once(") = ") {
            Some((head, digest)) => {
                (head.strip_prefix("SHA256 (").or_else(|| head.strip_prefix("SHA512 ("))?, digest)
            }
            None => line
                .split_once(char::is_whitespace)
                .map_or((file.as_str(), line), |(digest, name)| (name, digest)),
        };
        let digest = digest.to_ascii_lowercase();
        let is_digest = [32, 64].into_iter().any(|bytes| crate::hex::is_bytes(&digest, bytes));
        let path = name.trim().trim_start_matches('*').trim_start_matches("./");
        (is_digest && base_name(path) == file).then(|| (path != file, digest))
    });
    found.min_by_key(|(has_folder, _)| *has_folder).map(|(_, digest)| digest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_built_in_catalog_is_valid_and_prefers_x86() {
        let catalog = ImageCatalog::built_in();
        catalog.validate().unwrap();
        let name = |text, arch| catalog.find(text, arch).unwrap().image_name().unwrap().to_string();
        assert_eq!(
            [name(" Debian:13", None), name("ubuntu:24.04", Some(Arch::Aarch64))],
            ["debian-13", "ubuntu-24.04-aarch64"]
        );
        assert!(catalog.find("debian", None).unwrap_err().to_string().contains("debian:12, debian:13"));
    }

    #[test]
    fn a_checksum_is_found_in_every_form() {
        let (url, other) = ("https://h/d/a%2Eimg?x=1", "0".repeat(64));
        for digest in ["ab".repeat(32), "AB".repeat(64)] {
            for line in [
                "D  a.img",
                "D *a.img",
                "D\t./a.img",
                "SHA256 (a.img) = D",
                "# a.img: 5 bytes\nSHA512 (a.img) = D",
                "D",
            ] {
                let text = format!(
                    "\u{feff}{other}  ba.img\r\n{other}  arm/a.img\r\n\r\n{}\r\n",
                    line.replace('D', &digest)
                );
                assert_eq!(checksum_of(url, &text), Some(digest.to_lowercase()), "{line}");
            }
        }
        for text in [
            format!("{other}  a.img.gz"),
            format!("{}  a.img", &other[..32]),
            format!("BLAKE3 (a.img) = {other}"),
        ] {
            assert_eq!(checksum_of(url, &text), None, "{text}");
        }
    }

    #[test]
    fn a_login_in_a_url_is_refused_and_not_repeated() {
        assert_eq!(without_login("https://ada:p@ss@h/a@b?c"), "https://h/a@b?c");
        let mut catalog = ImageCatalog::built_in();
        for url in ["ftp://ada:sesame@h/sums", "http://ada:sesame/1@h/sums", "http:///ada:sesame@h/sums"] {
            catalog.images[0].checksums_url = Some(url.to_owned());
            let refusal = catalog.validate().unwrap_err().to_string();
            assert!(refusal.contains("password") && !refusal.contains("sesame"), "{refusal}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn other_lines_do_not_matter(noise in "(\\PC{0,30}\n){0,8}", digest in "[0-9a-f]{64}") {
            prop_assert_eq!(checksum_of("http://h/a", &format!("{noise}{digest}  a\n{noise}")), Some(digest));
        }
    }
}
