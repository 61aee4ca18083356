//! `host set`: changes the location, the taints, the resources and the BMC of a host.

use clap::Args;
use dunlin_model::host::Host;
use dunlin_model::{Invalid, Kind, Name, Object};

use super::power::BmcFlags;
use crate::args::key_value;
use crate::failure::Failure;
use crate::output;
use crate::verbs::Session;
use crate::verbs::shared::rule_flag::resource;

#[derive(Debug, Args)]
pub struct HostSetArgs {
    name: String,
    /// The host's rack; none to clear it
    #[arg(long)]
    rack: Option<String>,
    /// The host's zone; none to clear it
    #[arg(long)]
    zone: Option<String>,
    /// Add a taint, so that only VMs that tolerate it are placed on the host
    #[arg(long = "taint", value_name = "KEY=VALUE", value_parser = key_value)]
    taints: Vec<(String, String)>,
    /// Remove a taint
    #[arg(long = "untaint", value_name = "KEY")]
    untaint: Vec<String>,
    /// Set how many devices or licences of a kind the host has; 0 removes the resource
    #[arg(long = "resource", value_name = "KIND/NAME=COUNT", value_parser = resource)]
    resources: Vec<(String, u64)>,
    /// Set a label
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
    /// Remove a label
    #[arg(long = "unlabel", value_name = "KEY")]
    unlabel: Vec<String>,
    #[command(flatten)]
    bmc: BmcFlags,
}

pub async fn run(session: &Session, args: HostSetArgs) -> Result<(), Failure> {
    let (rack, zone) = (place("--rack", args.rack.as_deref())?, place("--zone", args.zone.as_deref())?);
    let bmc = args.bmc.read()?;
    let edit = |object: &mut Object| {
        let Object::Host(Host { metadata, spec, .. }) = object else { return };
        if let Some(rack) = &rack {
            spec.rack.clone_from(rack);
        }
        if let Some(zone) = &zone {
            spec.zone.clone_from(zone);
        }
        if bmc.is_some() || args.bmc.no_bmc {
            spec.bmc.clone_from(&bmc);
        }
        spec.taints.retain(|key, _| !args.untaint.contains(key));
        spec.taints.extend(args.taints.iter().cloned());
        spec.resources.extend(args.resources.iter().cloned());
        spec.resources.retain(|_, count| *count > 0);
        metadata.labels.retain(|key, _| !args.unlabel.contains(key));
        metadata.labels.extend(args.labels.iter().cloned());
    };
    output::done(session.format, "changed", &session.fleet.update(Kind::Host, &args.name, edit).await?)
}

/// Reads a location. None: the flag is missing. `Some(None)`: the location is removed.
fn place(flag: &str, text: Option<&str>) -> Result<Option<Option<Name>>, Invalid> {
    match text {
        None => Ok(None),
        Some("none") => Ok(Some(None)),
        Some(text) => {
            let name = text.parse().map_err(|e: Invalid| Invalid::new(flag, e.problem, e.allowed))?;
            Ok(Some(Some(name)))
        }
    }
}
