//! Plans the end of an object: whether a replacement is needed after all, and whether the object can be deleted.

use std::path::Path;

use dunlin_commands::failure::Failure;
use dunlin_commands::output::progress::Progress;
use dunlin_commands::verbs::{image, template};
use dunlin_model::{ErrorCode, Invalid, Kind, Object};
use serde_json::Value;
use uuid::Uuid;

use super::{Cluster, Instance, Provider, text, uid_of};
use crate::journal::Entry;
use crate::plan::{self, Cause};
use crate::value::{has_unknown, items};

pub(super) const IN_USE_ADVICE: &str = "Terraform deletes before it updates. If the same plan ends that use, first apply \
    `lifecycle { create_before_destroy = true }` to this resource, and give a replacement a new name.";

pub(super) const SAME_NAME: &str = "the object to replace already exists under this name, and create_before_destroy keeps it until \
    its replacement exists; give the replacement a new name, or remove create_before_destroy here and in what depends on it";

impl Provider {
    /// Notes that a new object takes the name of one in the state.
    pub(super) fn note_replaced(&self, kind: Kind, config: &Value) {
        let named = self.seen().named.get(&(kind, text(&config["name"]).to_owned())).cloned();
        named.into_iter().flatten().for_each(|uid| self.record_end(kind, uid, &Entry::Replaced));
    }

    fn record_end(&self, kind: Kind, uid: Uuid, entry: &Entry) {
        self.journal.write(uid, entry);
        if kind == Kind::SecurityGroup {
            self.record_group_ending(uid);
        }
    }

    pub(super) fn is_replaced(&self, object: &Object) -> bool {
        matches!(self.journal.read(object.uid()), Some(Entry::Replaced))
    }

    /// Tells the apply that the object of this state is to go.
    pub(super) fn record_ending(&self, kind: Kind, state: &Value) {
        uid_of(state).into_iter().for_each(|uid| self.record_end(kind, uid, &Entry::Ending));
    }

    pub(super) fn is_ending(&self, object: &Object) -> bool {
        matches!(self.journal.read(object.uid()), Some(Entry::Ending | Entry::Replaced))
    }

    /// Terraform cannot turn an update into a replacement during the apply. To plan one for all unknown disks would delete data in vain.
    pub(super) fn refuse_late_replacement(
        &self,
        prior: &Value,
        config: &Value,
        causes: &[Cause],
    ) -> Result<(), Invalid> {
        let Some(uid) = uid_of(prior) else { return Ok(()) };
        if causes.is_empty() && has_unknown(&config["disk"]) {
            self.journal.write(uid, &Entry::UpdatedInPlace);
        } else if matches!(self.journal.read(uid), Some(Entry::UpdatedInPlace)) {
            self.journal.remove(uid);
            if !causes.is_empty() {
                let problem =
                    "was unknown in the plan, and now needs a replacement of the VM, which is unchanged";
                return Err(Invalid::new("disk", problem, "another plan and apply"));
            }
        }
        Ok(())
    }
}

pub(super) fn refuse_protected(instance: &Instance) -> Result<(), Invalid> {
    if instance.private.baseline["protected"] == true {
        return Err(Invalid::new(
            "protected",
            "the VM cannot be deleted or replaced",
            "applying protected = false first",
        ));
    }
    Ok(())
}

/// What forces a replacement, without other names for the same data.
pub(super) async fn causes(
    cluster: &Cluster,
    instance: &mut Instance,
    config: &Value,
    planned: &Value,
) -> Result<Vec<Cause>, Failure> {
    let mut causes = Vec::new();
    for cause in plan::replacements(instance.resource, &instance.state, planned) {
        let is_same = match cause {
            Cause::Attribute("source") => is_same_image(&instance.state, config).await,
            Cause::Attribute("template") => is_same_template(cluster, &instance.private.base, config).await?,
            _ => false,
        };
        causes.extend((!is_same).then_some(cause));
    }
    // No error, because the plan may replace its users too.
    if !causes.is_empty()
        && let Err(fault) =
            cluster.rehearse_deletion(instance.resource.kind, text(&instance.state["uid"])).await
        && fault.code == ErrorCode::InUse
    {
        instance.warnings.push(("The object to replace is in use", format!("{fault}\n\n{IN_USE_ADVICE}")));
    }
    Ok(causes)
}

async fn is_same_image(prior: &Value, config: &Value) -> bool {
    let Some(file) =
        config["source"].as_str().filter(|source| config["sha256"].is_null() && !image::is_url(source))
    else {
        return config["sha256"] == prior["sha256"];
    };
    let found =
        image::examine(file, Path::new(file), config["format"].as_str(), &mut Progress::new(file)).await;
    found.is_ok_and(|spec| prior["sha256"] == spec.sha256)
}

/// Each version of a template has images of its own.
async fn is_same_template(cluster: &Cluster, base: &Value, config: &Value) -> Result<bool, Failure> {
    let Some(name) = config["template"].as_str() else { return Ok(false) };
    let spec = template::spec_of(&cluster.session, name, false).await?;
    let images: Vec<_> = spec.disks.iter().filter_map(|disk| disk.source.image()).collect();
    Ok(!images.is_empty()
        && images.iter().all(|image| items(&base["disk"]).iter().any(|had| had["image"] == image.as_str())))
}
