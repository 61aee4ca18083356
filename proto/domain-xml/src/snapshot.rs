//! libvirt's XML of snapshots, to and from the model.

use dunlin_model::Name;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::Power;

use super::XmlError;
use super::document::with_root;
use super::escape::escaped_note;
use super::write::Writer;

/// A snapshot that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSnapshot {
    /// Its name, if the document has one.
    pub name: Option<Name>,
    /// Its description.
    pub description: String,
    /// The memory is not to be kept.
    pub without_memory: bool,
}

/// Reads a snapshot. Snapshots are internal and have all disks, so a document that names files or leaves a disk out is refused.
pub fn parse(text: &str) -> Result<NewSnapshot, XmlError> {
    with_root(text.as_bytes(), |mut root, _| {
        root.expect("domainsnapshot")?;
        let is_named = root.node().children().any(|child| child.has_tag_name("name"));
        let name = is_named.then(|| root.own_name()).transpose()?;
        let description = root.child("description").map(|mut element| element.text()).unwrap_or_default();
        let without_memory = root.peek(Some("memory"), "snapshot") == Some("no");
        let disks = root.child("disks").map(|mut disks| disks.all("disk")).unwrap_or_default();
        for mut part in disks.into_iter().chain(root.child("memory").filter(|_| !without_memory)) {
            if part.attr("snapshot").is_some_and(|kind| kind != "internal") || part.attr("file").is_some() {
                return Err(part.value("@snapshot", "is not supported", "internal"));
            }
            part.refuse_rest(&[])?;
        }
        Ok(NewSnapshot { name, description, without_memory })
    })
}

/// The state of the domain in a snapshot, as libvirt names it.
#[must_use]
pub fn state(snapshot: &Snapshot) -> &'static str {
    match (snapshot.spec.memory, snapshot.status.vm_spec.as_ref().map(|spec| spec.power).unwrap_or_default())
    {
        (true, Power::Paused) => "paused",
        (true, _) => "running",
        (false, Power::Stopped) => "shutoff",
        (false, _) => "disk-snapshot",
    }
}

/// Writes a snapshot around the XML of its domain.
#[must_use]
pub fn write(snapshot: &Snapshot, parent: Option<&Name>, domain: &str) -> String {
    let mut out = Writer::default();
    out.line(0, format_args!("<domainsnapshot>"));
    out.line(1, format_args!("<name>{}</name>", snapshot.called()));
    if !snapshot.spec.description.is_empty() {
        out.line(1, format_args!("<description>{}</description>", escaped_note(&snapshot.spec.description)));
    }
    out.line(1, format_args!("<state>{}</state>", state(snapshot)));
    parent.iter().for_each(|parent| out.line(1, format_args!("<parent><name>{parent}</name></parent>")));
    out.line(1, format_args!("<creationTime>{}</creationTime>", snapshot.metadata.created.0 / 1_000));
    out.line(
        1,
        format_args!("<memory snapshot='{}'/>", if snapshot.spec.memory { "internal" } else { "no" }),
    );
    out.line(0, format_args!("{domain}</domainsnapshot>"));
    out.text
}
