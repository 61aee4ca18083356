//! The requests with which `dunlin leave` takes its machine out of a cluster.

use dunlin_client::Fleet;
use dunlin_model::{ControllerId, ErrorCode, Fault, Kind};
use dunlin_proto::{OrFault as _, v1};

use crate::failure::Failure;
use crate::output;
use crate::verbs::controller;

/// What a controller is to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It was removed, or never added.
    Outside,
    /// The cluster goes on without it.
    Dispensable,
    /// The only voter.
    Last,
}

/// Removes the host whose certificate `fleet` shows. False: it was removed or revoked before.
pub async fn remove_host(fleet: &Fleet, dry_run: bool) -> Result<bool, Fault> {
    match fleet.setup(async |mut client| client.leave(v1::LeaveRequest { dry_run }).await).await {
        Ok(_) => Ok(true),
        Err(fault) if is_revoked(&fault) || fault.code == ErrorCode::NotFound => Ok(false),
        Err(fault) if fault.code == ErrorCode::Forbidden => {
            let message =
                "the controllers have an older release: run `dunlin host remove NAME` as an admin first";
            Err(Fault::new(ErrorCode::Unsupported, message))
        }
        // The rest of the refusal is about `host remove --force`, which is not for a machine that runs.
        Err(fault) => Err(fault.without_hint()),
    }
}

fn is_revoked(fault: &Fault) -> bool {
    fault.details.reason == Some(dunlin_model::fault::ErrorReason::Revoked)
}

/// The standing of the controller whose certificate `fleet` shows. Refuses one that the quorum needs.
pub async fn standing(fleet: &Fleet, id: ControllerId) -> Result<Standing, Fault> {
    let members = match controller::state(fleet).await {
        Err(fault) if is_revoked(&fault) => return Ok(Standing::Outside),
        state => state?.controllers,
    };
    let Some(own) = members.iter().find(|one| one.id == id.0) else { return Ok(Standing::Outside) };
    let others: Vec<_> = members.iter().filter(|one| one.votes && one.id != id.0).collect();
    if others.is_empty() {
        return Ok(Standing::Last);
    }
    let silent: Vec<_> = others.iter().filter(|one| !one.answers).map(|one| one.id.to_string()).collect();
    if !own.votes || 2 * silent.len() < others.len() {
        return Ok(Standing::Dispensable);
    }
    let silent = silent.join(" and ");
    // A leader keeps its title after it has lost the majority.
    if 2 * members.iter().filter(|one| one.votes && one.answers).count() <= others.len() + 1 {
        return Err(Fault::new(
            ErrorCode::Unavailable,
            format!("the cluster has no quorum: no response from controller {silent}"),
        ));
    }
    let message = format!(
        "the cluster would lose its quorum without controller {id}: first start controller {silent}, or remove it with `dunlin controller remove ID`"
    );
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// Refuses while the controller `local` has data of an image that the next of the `others` has not copied yet.
pub async fn check_images(local: &Fleet, others: &Fleet) -> Result<(), Fault> {
    let has = async |fleet: &Fleet, sha256: &str| {
        let request = v1::StatBlobRequest { sha256: sha256.to_owned() };
        fleet.call(async |mut client| client.stat_blob(request.clone()).await).await.map(|blob| blob.present)
    };
    for object in local.list(Kind::Image, false).await?.objects {
        let dunlin_model::Object::Image(image) = object else { continue };
        let sha256 = &image.spec.sha256;
        if image.spec.pool.is_none() && has(local, sha256).await? && !has(others, sha256).await? {
            let message = format!(
                "image {} is still being copied to the other controllers: try again later",
                image.metadata.name
            );
            return Err(Fault::new(ErrorCode::InUse, message));
        }
    }
    Ok(())
}

/// Removes a controller, and prints the progress without the advice to run this very command.
pub async fn remove_controller(fleet: &Fleet, id: ControllerId) -> Result<(), Failure> {
    let mut steps = controller::remove(fleet, id.0, false).await?;
    while let Some(step) = steps.message().await.or_fault()? {
        if step.text != dunlin_model::cluster::removal_advice(id) {
            output::remark(&step.text);
        }
    }
    Ok(())
}
