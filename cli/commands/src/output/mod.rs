//! Output of commands: tables, JSON, YAML and progress.
//!
//! Every text passes [`line`] or [`remark`], which escape what a terminal would obey.

pub mod advice;
pub mod gathered;
pub mod progress;
pub mod table;
pub mod terminal;
mod yaml;

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_model::invalid::shortened;
use dunlin_model::vm::{SameMac, VmPhase};
use dunlin_model::{ErrorCode, Name, Object, Revision, Timestamp};
use serde::Serialize;

use self::table::Columns;
use self::terminal::sanitized;
use crate::args::Format;
use crate::failure::Failure;
use crate::trace::correlation;

/// Longest line of an error, bytes. Only one that repeats a long part of a file has more.
const ERROR_LINE_BYTES_MAX: usize = 4_096;

/// Whether the reader of standard output has closed it.
static UNREAD: AtomicBool = AtomicBool::new(false);
/// Whether a YAML document was printed, so that the next one needs a separator.
static YAML_BEGUN: AtomicBool = AtomicBool::new(false);

/// A list in JSON and YAML.
#[derive(Serialize)]
struct List<'a> {
    kind: &'static str,
    revision: Revision,
    items: &'a [Object],
}

/// Data that tables need besides the objects: names for UIDs, and the time.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Names of hosts by UID.
    pub hosts: BTreeMap<uuid::Uuid, String>,
    /// Names of snapshots within their VMs, by their names in the cluster.
    pub snapshots: BTreeMap<Name, Name>,
    pub now: Timestamp,
    /// Whether the labels are a last column.
    pub shows_labels: bool,
    /// Whether the project follows them.
    pub shows_project: bool,
}

impl Surroundings {
    /// With the time of this machine, from which tables calculate ages.
    pub fn at_this_moment() -> Self {
        let since_1970 =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let now = Timestamp(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX));
        Self { now, ..Self::default() }
    }

    /// Adds names from the listed objects.
    fn among(&self, items: &[Object]) -> Self {
        let named = items.iter().filter_map(|item| match item {
            Object::Snapshot(one) => Some((one.metadata.name.clone(), one.called().clone())),
            _ => None,
        });
        Self { snapshots: named.collect(), ..self.clone() }
    }
}

/// Prints an object as JSON or YAML.
pub fn object(format: Format, object: &Object) -> Result<(), Failure> {
    match format {
        Format::Json => json(object),
        Format::Table | Format::Wide | Format::Yaml => yaml(object),
    }
}

/// An object after a change as JSON. A deleted one is marked.
pub fn marked(object: &Object, deleted: bool) -> serde_json::Value {
    let mut value = value_of(object);
    if deleted {
        value["deleted"] = true.into();
    }
    value
}

/// Prints an answer that is no object.
pub fn value(format: Format, value: &impl Serialize) -> Result<(), Failure> {
    if format == Format::Json { json(value) } else { yaml(value) }
}

/// Prints a list. `of` returns the columns of an object.
pub fn list(
    format: Format,
    revision: Revision,
    items: &[Object],
    of: fn(&Object) -> &dyn Columns,
    around: &Surroundings,
) -> Result<(), Failure> {
    let list = List { kind: "List", revision, items };
    match format {
        Format::Json => json(&list),
        Format::Yaml => yaml(&list),
        Format::Table | Format::Wide => line(&table::render(items, of, format == Format::Wide, around)),
    }
}

/// Prints the result of a command: one line, or the object if a format was requested.
pub fn done(format: Format, what: &str, made: &Object) -> Result<(), Failure> {
    match format {
        Format::Table | Format::Wide => {
            missing_networks(made);
            if let Object::Vm(vm) = made {
                vm.status.same_macs.iter().for_each(|same| remark(&shared(vm.metadata.name.as_str(), same)));
                if vm.status.emulated {
                    remark(&format!(
                        "vm {} is emulated, and slow: its host is not {}",
                        vm.metadata.name,
                        vm.spec.arch()
                    ));
                }
            }
            line(&format!("{} {} {what}", made.kind().to_string().to_lowercase(), called(made)))
        }
        Format::Json | Format::Yaml => object(format, made),
    }
}

/// Warns of each network that a VM names and the cluster does not have.
pub fn missing_networks(object: &Object) {
    let Object::Vm(vm) = object else { return };
    for network in vm.status.missing_networks.iter().filter(|_| vm.status.phase != VmPhase::Deleting) {
        remark(&format!(
            "warning: project {} has no network {network}, and vm {} cannot start without it; see `dunlin network list`",
            vm.spec.project, vm.metadata.name
        ));
    }
}

/// The name by which commands find the object. A snapshot whose name also exists in another VM is named with its VM, and such a volume with
/// its storage pool.
fn called(object: &Object) -> String {
    match object {
        Object::Snapshot(one) if one.status.name_in_vm.is_some() => {
            format!("{}/{}", one.spec.vm_name, one.called())
        }
        Object::Volume(one) if one.status.name_in_pool.is_some() => {
            format!("{}/{}", one.spec.pool, one.called())
        }
        _ => object.name().to_string(),
    }
}

/// The warning for a VM whose MAC address is also used by another network card.
fn shared(vm: &str, same: &SameMac) -> String {
    let other = match &same.vm {
        Some(other) if other.as_str() == vm => "used by another card of this VM".to_owned(),
        Some(other) => format!("used by vm {other}"),
        None => "used by a VM in another project".to_owned(),
    };
    format!(
        "warning: the MAC address {} of vm {vm} is also {other} on the network {}",
        same.mac, same.network
    )
}

/// Prints a line to standard output. If the reader has closed it, that is no error, so that the rest of the command is still carried out.
/// Commands without an end check [`is_unread`].
pub fn line(text: &str) -> Result<(), Failure> {
    if gathered::with(|gathered| gathered.add_line(text)).is_some() {
        return Ok(());
    }
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{}", sanitized(text.trim_end())).and_then(|()| out.flush()) {
        Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => {
            UNREAD.store(true, Ordering::Relaxed);
            Ok(())
        }
        other => other.map_err(Failure::io("writing to standard output")),
    }
}

/// Clears the terminal, for output that replaces what was there.
pub fn clear_screen() -> Result<(), Failure> {
    write!(std::io::stdout(), "\x1b[H\x1b[2J").map_err(Failure::io("writing to standard output"))
}

/// Has the reader closed standard output?
pub fn is_unread() -> bool {
    UNREAD.load(Ordering::Relaxed)
}

/// Prints an error: a sentence for people, with the error code for programs.
pub fn failed(format: Format, failure: &Failure) {
    if let Failure::Ended(_) = failure {
        // The program in the guest has already printed its own messages.
        return;
    }
    let whole = failure.to_string();
    let said: String =
        whole.split_inclusive('\n').map(|line| shortened(line, ERROR_LINE_BYTES_MAX)).collect();
    if let Failure::Differs(_) | Failure::Sick(_) = failure {
        return remark(&said);
    }
    match (format, failure.code()) {
        (Format::Json, code) => {
            let code = code.map(dunlin_model::ErrorCode::as_str);
            let mut error = serde_json::json!({"code": code, "message": said, "correlation": correlation()});
            if let (Some(error), Ok(serde_json::Value::Object(details))) =
                (error.as_object_mut(), serde_json::to_value(failure.details()))
            {
                error.extend(details);
            }
            remark(&serde_json::json!({"error": error}).to_string());
        }
        // The user will need help with these errors, and an admin can find the request by this id in the audit log.
        (_, Some(code @ (ErrorCode::Forbidden | ErrorCode::Unauthenticated | ErrorCode::Internal))) => {
            remark(&format!("error: {said} [{code}] (correlation {})", correlation()));
        }
        (_, Some(code)) => remark(&format!("error: {said} [{code}]")),
        (_, None) => remark(&format!("error: {said}")),
    }
}

/// Prints a line to standard error, so that scripts do not read it as output.
pub fn remark(text: &str) {
    let of_cluster = gathered::with(|gathered| format!("{}: {text}", gathered.cluster));
    let _ = writeln!(std::io::stderr().lock(), "{}", sanitized(of_cluster.as_deref().unwrap_or(text)));
}

/// An object as a JSON value.
pub fn value_of(object: &Object) -> serde_json::Value {
    serde_json::to_value(object).expect("objects have string keys")
}

/// A value as YAML text.
pub fn yaml_text(value: &impl Serialize) -> String {
    yaml::text(value)
}

fn json(value: &impl Serialize) -> Result<(), Failure> {
    line(&serde_json::to_string_pretty(value).expect("objects have string keys"))
}

fn yaml(value: &impl Serialize) -> Result<(), Failure> {
    if gathered::is_on() {
        return json(value);
    }
    if YAML_BEGUN.swap(true, Ordering::Relaxed) {
        line("---")?;
    }
    line(&yaml_text(value))
}
