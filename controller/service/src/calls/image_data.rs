//! Who may read the data of images, and make images of them. Data are stored once under their hash, whichever projects have them.
//!
//! A caller may use data that he has brought himself, and those of an image that he sees. Other data do not exist for him.

use std::sync::Arc;

use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::rights::Verb;
use dunlin_model::{Fault, Invalid, Kind};
use dunlin_state::State;
use dunlin_state::rights::{Grants, Scope, Subject};
use futures_util::future::join_all;

use super::access;
use super::call::{CALL_DEADLINE, Call};
use super::node::Node;
use crate::caller::Caller;

/// May the caller read the data with this hash, as far as this controller knows?
pub(super) fn may_use(node: &Node, caller: &Caller, state: &State, grants: &Grants, sha256: &str) -> bool {
    let is_part_of_cluster = matches!(caller.subject, Ok(Subject::Controller | Subject::Agent));
    let is_readable = |image: &Image| {
        let scope = image.spec.project.as_ref().map_or(Scope::Anywhere, Scope::Project);
        // What a clone has made is the disk of a VM, which viewers may not download.
        let verb = if image.spec.cloned_from.is_some() { Verb::Update } else { Verb::Read };
        image.spec.sha256 == sha256 && grants.may(verb, Kind::Image, scope)
    };
    is_part_of_cluster
        || grants.may(Verb::Update, Kind::Image, Scope::Fleet)
        || node.receipts.has(caller, sha256)
        || state.images().any(is_readable)
}

/// Refuses an image of data that the caller may not use. He may have uploaded them to another controller.
pub(super) async fn refuse_unowned(node: &Node, caller: &Caller, spec: &ImageSpec) -> Result<(), Fault> {
    // A clone would take the file away from everybody else who uses these data.
    if (spec.is_exclusive() || spec.host().is_some()) && !matches!(caller.subject, Ok(Subject::Workflow(_))) {
        let problem = "only a clone task sets `exclusive` and `host`";
        return Err(Invalid::new("spec.cloned_from", problem, "neither of them").into());
    }
    let is_usable = {
        let view = node.replica.read();
        may_use(node, caller, &view, &access::grants(node, caller, &view)?, &spec.sha256)
    };
    if is_usable {
        return Ok(());
    }
    let (digest, call) = (spec.sha256.parse()?, Call::on_behalf_of(Arc::new(caller.clone()), CALL_DEADLINE));
    let others: Vec<_> = node.controllers().into_iter().filter(|other| other.id != node.config.id).collect();
    let answers =
        join_all(others.iter().map(|other| node.others.offers_blob(&other.endpoint, &call, &digest)));
    if answers.await.contains(&true) {
        return Ok(());
    }
    Err(Invalid::new(
        "spec.sha256",
        format!("the caller has not uploaded {digest}"),
        "the hash of previously uploaded data",
    )
    .into())
}
