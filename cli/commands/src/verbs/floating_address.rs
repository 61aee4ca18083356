//! Commands for reserved floating addresses.

use std::net::Ipv4Addr;

use clap::Subcommand;
use dunlin_model::network::{FloatingAddress, FloatingAddressSpec, FloatingAddressStatus};
use dunlin_model::{FloatingAddressId, Kind, Name, Object};

use super::Session;
use super::shared::{listing, objects};
use crate::args::ListArgs;
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads};
use crate::output::{self, Surroundings};

#[derive(Debug, Subcommand)]
pub enum FloatingAddressVerb {
    /// Reserve a floating address for a project; `vm set --floating ADDRESS` gives it to a VM
    Create {
        name: Name,
        /// Address to reserve; it may be one that a VM of the project has [default: a free one]
        #[arg(long)]
        address: Option<Ipv4Addr>,
        /// Project that keeps the address
        #[arg(long, default_value = "default")]
        project: Name,
    },
    /// List reserved addresses and the VMs that have them
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one reserved address
    Show { name: String },
    /// End a reservation; a VM that has the address keeps it
    Delete { name: String },
}

pub async fn run(session: &Session, verb: FloatingAddressVerb) -> Result<(), Failure> {
    const KIND: Kind = Kind::FloatingAddress;
    match verb {
        FloatingAddressVerb::Create { name, address, project } => {
            let spec = FloatingAddressSpec { project, address };
            let new = objects::new_object(name, FloatingAddressId, spec, FloatingAddressStatus::default());
            let made = objects::create(session, new).await?;
            let address = if let Object::FloatingAddress(made) = &made { made.spec.address } else { None };
            output::done(session.format, &format!("created: {}", or_dash(address)), &made)
        }
        FloatingAddressVerb::List(args) => listing::run(session, KIND, &args).await,
        FloatingAddressVerb::Show { name } => objects::show(session, KIND, &name).await,
        FloatingAddressVerb::Delete { name } => objects::delete_and_print(session, KIND, &name).await,
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

impl Columns for FloatingAddress {
    fn heads(&self) -> Heads {
        (&["NAME", "ADDRESS", "VM", "PROJECT"], &[])
    }

    fn cells(&self, _: &Surroundings) -> Cells {
        let Self { metadata, spec, status } = self;
        let (address, vm) = (or_dash(spec.address), or_dash(status.vm_name.as_ref()));
        (vec![metadata.name.to_string(), address, vm, spec.project.to_string()], Vec::new())
    }
}
