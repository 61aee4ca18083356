//! Tests of reading valid and invalid documents, and of writing documents that are read back.

mod clients;
mod import;
mod reading;
mod strategy;
mod writing;

use dunlin_model::vm::{Vm, VmSpec, VmStatus};
use dunlin_model::{Generation, Labels, Metadata, Revision, Timestamp};

use super::{Options, Parsed, XmlError, parse};

const LISTING: &str = include_str!("listing1.xml");
const STRICT: Options<'static> = Options {
    ignore_unsupported: false,
    has_ignition: false,
    files: &[],
    withholds_files: false,
    volumes: &[],
};
const LENIENT: Options<'static> = Options { ignore_unsupported: true, ..STRICT };

fn read(text: &str) -> Result<Parsed, XmlError> {
    parse(text.as_bytes(), STRICT)
}

/// The test document with one part replaced.
fn with(from: &str, to: &str) -> String {
    assert!(LISTING.contains(from), "{from}");
    LISTING.replacen(from, to, 1)
}

#[track_caller]
fn refused(document: &str, message: &str) {
    let error = read(document).unwrap_err().to_string();
    assert!(error.contains(message), "{error:?} has no {message:?}");
}

pub(super) fn vm(spec: VmSpec) -> Vm {
    let metadata = Metadata {
        name: "web-1".parse().unwrap(),
        uid: "6b0a7b0e-0c4f-4f8e-9c51-8a1df7a0c001".parse().unwrap(),
        labels: Labels::new(),
        generation: Generation(1),
        revision: Revision(1),
        created: Timestamp(0),
    };
    Vm { metadata, spec: spec.into(), status: VmStatus::default() }
}
