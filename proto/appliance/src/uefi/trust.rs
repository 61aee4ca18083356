//! Adds certificates to the keys of secure boot. Source: the UEFI specification, "Signature Database".

use base64::Engine as _;
use uuid::{Uuid, uuid};

use super::{GLOBAL, SIGNATURES, Variables};

/// The type of a list of X.509 certificates.
const X509: Uuid = uuid!("a5c059a1-94e4-4aa7-87b5-ab155c2bf072");
/// The owner under which Microsoft's certificates are enrolled.
const MICROSOFT: Uuid = uuid!("77fa9abd-0359-4d32-bd60-28f4e78f784b");
/// Length of the header of a list.
const LIST_HEADER_BYTES: u32 = 28;

/// One of Microsoft's certificate authorities of 2023. Those of 2011 have expired, and sign no new boot loaders.
#[derive(Clone, Copy, Debug)]
pub struct Authority {
    /// The common name of its certificate.
    pub name: &'static str,
    /// The file of the certificate in the project virt-firmware.
    pub file: &'static str,
    variable: (Uuid, &'static str),
}

/// For updates of the keys, for the boot manager of Windows, and for other loaders such as shim.
pub const AUTHORITIES: [Authority; 3] = [
    Authority {
        name: "Microsoft Corporation KEK 2K CA 2023",
        file: "MicrosoftCorporationKEK2KCA2023.pem",
        variable: (GLOBAL, "KEK"),
    },
    Authority { name: "Windows UEFI CA 2023", file: "WindowsUEFICA2023.pem", variable: (SIGNATURES, "db") },
    Authority {
        name: "Microsoft UEFI CA 2023",
        file: "MicrosoftUEFICA2023.pem",
        variable: (SIGNATURES, "db"),
    },
];

impl Authority {
    fn is_in(&self, bytes: &[u8]) -> bool {
        bytes.windows(self.name.len()).any(|part| part == self.name.as_bytes())
    }
}

impl Variables {
    /// Do the keys include this authority?
    #[must_use]
    pub fn trusts(&self, authority: &Authority) -> bool {
        self.data(authority.variable.0, authority.variable.1).is_some_and(|list| authority.is_in(list))
    }

    /// Adds those of Microsoft's authorities of 2023 that `other` has, and changes no other key.
    pub fn trust_like(&mut self, other: &Self) {
        for authority in &AUTHORITIES {
            let lists = other.data(authority.variable.0, authority.variable.1).unwrap_or_default();
            signatures(lists).into_iter().for_each(|certificate| self.trust(authority, certificate));
        }
    }

    /// Adds its certificate, from a file in PEM or DER. Does nothing without keys, or if the file has another certificate.
    pub fn trust(&mut self, authority: &Authority, file: &[u8]) {
        let certificate = from_pem(file).unwrap_or_else(|| file.to_vec());
        // A certificate is a SEQUENCE whose length takes two bytes.
        let [0x30, 0x82, high, low, content @ ..] = certificate.as_slice() else { return };
        let length = u16::from_be_bytes([*high, *low]);
        if content.len() != usize::from(length) || !authority.is_in(content) || self.trusts(authority) {
            return;
        }
        let Some(list) = self.0.get_mut(&(authority.variable.0, authority.variable.1.to_owned())) else {
            return;
        };
        let entry_bytes = 16 + 4 + u32::from(length);
        let sizes = [LIST_HEADER_BYTES + entry_bytes, 0, entry_bytes].map(u32::to_le_bytes);
        list.data.extend(
            [&X509.to_bytes_le()[..], sizes.as_flattened(), &MICROSOFT.to_bytes_le(), &certificate].concat(),
        );
    }
}

/// The data of all entries in a series of lists, up to the first list that is damaged.
fn signatures(mut lists: &[u8]) -> Vec<&[u8]> {
    fn first_list(lists: &[u8]) -> Option<(impl Iterator<Item = &[u8]>, &[u8])> {
        let size = |at: usize| Some(u32::from_le_bytes(*lists.get(at..)?.first_chunk()?) as usize);
        let (list, rest) = lists.split_at_checked(size(16)?)?;
        let entries = list.get(LIST_HEADER_BYTES as usize..)?.get(size(20)?..)?;
        let entry_bytes = size(24).filter(|bytes| *bytes > size_of::<Uuid>())?;
        Some((entries.chunks_exact(entry_bytes).map(|entry| &entry[size_of::<Uuid>()..]), rest))
    }
    let mut all = Vec::new();
    while let Some((entries, rest)) = first_list(lists) {
        all.extend(entries);
        lists = rest;
    }
    all
}

fn from_pem(file: &[u8]) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(file);
    let (encoded, _) = text.split_once("-----BEGIN CERTIFICATE-----")?.1.split_once("-----END")?;
    base64::engine::general_purpose::STANDARD.decode(encoded.split_whitespace().collect::<String>()).ok()
}
