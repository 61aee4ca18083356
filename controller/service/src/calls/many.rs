//! Creates several VMs in one call and one commit.
//!
//! DECISION: all or none. They share one key, command and revision, so a call that is repeated after a lost answer gets the same answer.
//! Nobody has to find out which of the VMs exist.

use dunlin_model::invalid::in_range;
use dunlin_model::project::is_default;
use dunlin_model::vm::Vm;
use dunlin_model::{Fault, Invalid, Kind, Level, Revision, VmId};
use dunlin_state::{NewVm, State, Write};

use super::call::Call;
use super::node::Node;
use super::question::Question;
use super::{access, commit, leader, own_key, writes};
use crate::caller::Caller;

/// Most VMs in one call: their command is then far smaller than the log allows, and applied within milliseconds.
const MANY_MAX: u64 = 256;

/// VMs to create.
#[derive(Clone, Debug)]
pub struct NewVms {
    pub key: String,
    pub dry_run: bool,
    pub vms: Vec<Vm>,
}

/// The new VMs, in the order of the request. When the call is repeated, a VM that no longer exists has no uid.
#[derive(Clone, Debug)]
pub struct MadeVms {
    pub revision: Revision,
    pub uids: Vec<Option<VmId>>,
}

/// Refuses a call with too many VMs, before they are read.
pub fn refuse_excess(count: usize) -> Result<(), Invalid> {
    in_range("objects (number)", count as u64, 1..=MANY_MAX)
}

/// Creates the VMs, here or at the leader.
pub async fn create(node: &Node, call: &Call, mut asked: NewVms) -> Result<MadeVms, Fault> {
    refuse_excess(asked.vms.len())?;
    own_key::complete(node, call, &mut asked.key)?;
    commit::refuse_newer(node, Level::OLDEST, |state| Ok(Write::CreateVms { vms: new_vms(&asked, state)? }))?;
    leader::ask(node, call, &Question::CreateVms(asked)).await
}

pub(super) async fn make_all(node: &Node, caller: &Caller, asked: &NewVms) -> Result<MadeVms, Fault> {
    let vms = new_vms(asked, &node.replica.read())?;
    let made: Vec<_> = vms.iter().map(|vm| (vm.uid, vm.name.clone(), vm.spec.project.clone())).collect();
    let write = |_: &State| Ok(Write::CreateVms { vms });
    let outcome = commit::commit(node, caller, asked.key.clone(), asked.dry_run, write).await?;
    let uids = if outcome.repeated {
        let view = node.replica.read();
        let grants = access::grants(node, caller, &view)?;
        let uid = |(_, name, project)| {
            let project = grants.home(Kind::Vm).filter(|_| is_default(&project)).unwrap_or(&project);
            view.in_project::<Vm>(project, &name).map(|vm| vm.metadata.uid)
        };
        made.into_iter().map(uid).collect()
    } else {
        made.into_iter().map(|(uid, ..)| Some(uid)).collect()
    };
    Ok(MadeVms { revision: outcome.revision, uids })
}

fn new_vms(asked: &NewVms, state: &State) -> Result<Vec<NewVm>, Invalid> {
    let new = |(at, vm): (usize, &Vm)| {
        writes::new_vm(vm.clone(), state).map_err(|e| e.under(&format!("objects[{at}]")))
    };
    asked.vms.iter().enumerate().map(new).collect()
}
