//! Plans a change, and finds by a dry run what its apply would fail at.

use std::path::Path;

use dunlin_commands::failure::Failure;
use dunlin_commands::verbs::{explain, image, template};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::volume::VolumeSpec;
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Name, Object};
use serde_json::{Value, json};
use uuid::Uuid;

use super::requests::is_deleting;
use super::{Cluster, Instance, Private, Provider, digest, floating, replacement, restored, text, uid_of};
use crate::catalog::{Resource, type_name};
use crate::journal::Entry;
use crate::plan::{self, Cause};
use crate::value::{contains, entries, has_unknown};
use crate::{timeouts, vm};

/// No other field depends on these, so the rest can be checked while they are unknown.
const INDEPENDENT: [&str; 6] = ["password", "labels", "title", "description", "cloud_init", "timeouts"];

impl Instance {
    /// Checks the state, which is a configuration, as far as that needs no cluster.
    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        timeouts::validate(&self.state)?;
        if has_unknown(&self.state) {
            return Ok(());
        }
        self.resource.block.refuse_conflicts(&self.state)?;
        if let Some(part) = self.resource.part {
            part.id("", &self.resource.block.write(&self.state))?;
        } else if self.state["template"].is_null() && self.resource.kind != Kind::ApiToken {
            self.resource.new_object(&Value::Null, &self.state)?;
        }
        Ok(())
    }
}

impl Provider {
    /// Replaces the prior state by the planned one.
    pub(crate) async fn plan(&self, instance: &mut Instance, config: &Value) -> Result<Vec<Cause>, Failure> {
        let causes = match instance.resource.part {
            Some(part) => Box::pin(self.plan_part(part, instance, config)).await,
            None => Box::pin(self.plan_object(instance, config)).await,
        };
        instance.private.planned_by = Some(self.seen().pending.run.clone());
        causes
    }

    async fn plan_object(&self, instance: &mut Instance, config: &Value) -> Result<Vec<Cause>, Failure> {
        let (resource, is_new) = (instance.resource, instance.state.is_null());
        self.confirm(instance);
        if is_new || config.is_null() {
            replacement::refuse_protected(instance)?;
        }
        if config.is_null() {
            restored::refuse_copies(&instance.private.baseline, &instance.state)?;
            self.note_ending(text(&instance.state["uid"]))?;
            self.record_ending(resource.kind, &instance.state);
            instance.state = Value::Null;
            return Ok(Vec::new());
        }
        // Terraform plans a replacement a second time, as a creation with the private state of the old object.
        let replaced = if is_new { std::mem::take(&mut instance.private).baseline } else { Value::Null };
        if replaced.is_null() {
            self.claim(resource, config)?;
        }
        if is_new {
            self.refuse_restored_volumes(&replaced, config)?;
        }
        self.record_ending(resource.kind, &replaced);
        self.record_successor(resource, &replaced, config);
        self.seen().planned.extend(uid_of(&instance.state));
        let planned = plan::state(resource, &instance.state, config, instance.private.is_imported);
        if planned == instance.state {
            return Ok(Vec::new());
        }
        self.seen().pending.insert(resource.kind, text(&config["name"]));
        let causes = if is_new {
            self.note_replaced(resource.kind, config);
            Vec::new()
        } else {
            Box::pin(replacement::causes(self.cluster()?, instance, config, &planned)).await?
        };
        self.refuse_late_replacement(&instance.state, config, &causes)?;
        if causes.is_empty() {
            instance.warnings.extend(first_boot_warning(&instance.state, &planned));
            if let Some(known) = known_part(instance, config, &planned) {
                let checked = Box::pin(self.check(instance, config, &known, &replaced)).await;
                match self.excuse(checked, instance, config).await {
                    // The apply may have deleted the address's VM just now.
                    Err(Failure::Fleet(fault)) if floating::is_taken(&fault) => {
                        Box::pin(self.check(instance, config, &known, &replaced)).await.map_err(|_| fault)?;
                    }
                    excused => excused?,
                }
            }
        }
        instance.state = planned;
        Ok(causes)
    }

    async fn check(
        &self,
        instance: &mut Instance,
        config: &Value,
        planned: &Value,
        replaced: &Value,
    ) -> Result<(), Failure> {
        let kind = instance.resource.kind;
        // Tokens have no dry run.
        let Some(cluster) = self.cluster.get().filter(|_| kind != Kind::ApiToken) else { return Ok(()) };
        if let Some(project) =
            cluster.session.fleet.project().filter(|_| kind == Kind::Binding && planned["project"].is_null())
        {
            let problem = "is not set, so the role would apply in the whole cluster";
            return Err(Invalid::new(
                "project",
                problem,
                format!("{project}, or a provider block without a project"),
            )
            .into());
        }
        load_base(cluster, instance, config).await?;
        if instance.state.is_null() {
            Ok(Box::pin(self.check_creation(cluster, instance, planned, replaced)).await?)
        } else {
            Ok(Box::pin(self.check_update(cluster, instance, planned)).await?)
        }
    }

    /// Passes over those refusals of a dry run that must not fail the plan.
    pub(super) async fn excuse(
        &self,
        checked: Result<(), Failure>,
        instance: &mut Instance,
        config: &Value,
    ) -> Result<(), Failure> {
        let Err(Failure::Fleet(fault)) = checked else { return checked };
        if fault.code == ErrorCode::Forbidden && self.cluster()?.is_read_only().await? {
            let detail = "This identity may only read, and a dry run needs the rights of the apply.";
            instance.warnings.push(("The cluster has not checked this change", detail.to_owned()));
        } else if floating::is_taken(&fault) && instance.private.applied != digest(config) {
            return Ok(Box::pin(self.refuse_taken_address(fault, instance, config)).await?);
        } else if self.may_pass_later(&fault, instance.resource.kind, config) {
            return Ok(());
        } else if instance.private.applied == digest(config) {
            // As after a disk was grown by hand. An error would also block `destroy`, which begins with an ordinary plan.
            instance.warnings.push(("The apply cannot undo this drift", fault.message));
        } else {
            return Err(fault.into());
        }
        Ok(())
    }

    /// Refuses a second resource for the same object.
    fn claim(&self, resource: &Resource, config: &Value) -> Result<(), Invalid> {
        let path = resource.path(config);
        let is_known = !["name", "project", "pool", "user"].iter().any(|part| has_unknown(&config[part]));
        if is_known && !self.seen().paths.insert((resource.kind, path.clone())) {
            let problem =
                format!("another {} in this configuration is called {path}", type_name(resource.kind));
            return Err(Invalid::new("name", problem, "a name per resource"));
        }
        Ok(())
    }

    /// Refuses a plan in which one resource deletes an object and another takes its name: Terraform would do both at once.
    fn note_ending(&self, uid: &str) -> Result<(), Invalid> {
        if self.seen().ending.insert(uid.to_owned()) {
            return Ok(());
        }
        Err(Invalid::new(
            "name",
            "already exists under another address",
            "a `moved` block, or two applies; for a deposed object, `state rm` and `import`",
        ))
    }

    async fn check_creation(
        &self,
        cluster: &Cluster,
        instance: &mut Instance,
        planned: &Value,
        replaced: &Value,
    ) -> Result<(), Fault> {
        let resource = instance.resource;
        let object = resource.new_object(&instance.private.base, planned)?;
        if let Object::Image(new) = &object
            && !image::is_url(&new.spec.source)
            && !Path::new(&new.spec.source).exists()
        {
            let detail = format!(
                "{} does not exist. The apply fails unless another resource creates it.",
                new.spec.source
            );
            instance.warnings.push(("Missing file", detail));
        }
        let refusal = match cluster.rehearse_creation(object.clone()).await {
            Ok(created) => {
                self.seen().free.insert((resource.kind, resource.path(planned)));
                refuse_other_project(&created, planned)?;
                refuse_move(resource, &created, planned, replaced)?;
                self.refuse_missing_networks(&created)?;
                let misfit = self.misfit(cluster, &object, created).await;
                instance.warnings.extend(misfit.map(|detail| ("No host can run this VM now", detail)));
                return Ok(());
            }
            Err(fault) => fault,
        };
        match cluster.find(resource.kind, &resource.path(planned)).await.ok().flatten() {
            Some(holder) if !self.is_own(&holder, self.journal_id(resource, planned)) => {
                // With create_before_destroy, Terraform has deposed the old object by now. It takes it back only if the creation fails.
                if self.is_replaced(&holder) { Ok(()) } else { Err(taken(resource, planned)) }
            }
            None if replaced.is_null() => Err(refusal),
            holder => {
                holder.iter().try_for_each(|holder| self.note_ending(&holder.uid().to_string()))?;
                let Some(created) = rehearse_successor(cluster, object).await? else { return Ok(()) };
                refuse_move(resource, &created, planned, replaced)?;
                self.refuse_missing_networks(&created)
            }
        }
    }

    /// Why a new VM would have to wait for a host. The answer is costly in a large cluster, so VMs that are alike share one.
    async fn misfit(&self, cluster: &Cluster, requested: &Object, created: Object) -> Option<String> {
        let Object::Vm(vm) = created else { return None };
        let would_start = vm.spec.power != Power::Stopped && vm.status.missing_networks.is_empty();
        if !would_start || !self.seen().placed.insert(requested.intent().to_string()) {
            return None;
        }
        let decision = explain::rehearse(&cluster.session, vm).await.ok()?.now?;
        let reasons: Vec<_> = decision.refused.iter().map(|refusal| &*refusal.text).collect();
        (decision.fitting == 0).then(|| format!("The apply will wait for one. {}", reasons.join("; ")))
    }

    /// Will the holder of a name be gone in time, as a tainted one is, or does it come from an interrupted apply?
    fn is_own(&self, holder: &Object, journal_id: Uuid) -> bool {
        let is_recorded = match self.journal.read(journal_id) {
            Some(Entry::Created(uid)) => uid == holder.uid(),
            entry => entry.is_some(),
        };
        is_recorded || is_deleting(holder) || self.seen().uids.contains(&holder.uid())
    }

    async fn check_update(
        &self,
        cluster: &Cluster,
        instance: &mut Instance,
        planned: &Value,
    ) -> Result<(), Fault> {
        let objects = match cluster.update(instance, planned, true).await {
            Err(fault) if fault.code == ErrorCode::WrongState => {
                // The apply waits for a busy VM, and shuts down one that is to stop, before it writes.
                let stops = planned["power"] == "stopped" && instance.state["power"] != "stopped";
                let found = cluster.find(instance.resource.kind, text(&planned["uid"])).await?;
                return if matches!(found, Some(Object::Vm(vm)) if stops || vm::is_busy(&vm)) {
                    Ok(())
                } else {
                    Err(fault)
                };
            }
            objects => objects?,
        };
        let [Object::Vm(before), Object::Vm(after)] = &*objects else { return Ok(()) };
        instance.warnings.extend(disk_warnings(&instance.resource.path(planned), before, after));
        if planned["allow_reboot"] == true
            && planned["power"] != "stopped"
            && before.status.phase == VmPhase::Running
            && (after.spec.next.is_some() || !after.status.needs_restart.is_empty())
        {
            let detail = "This change, or an earlier one, waits for its next start, and allow_reboot is set.";
            instance.warnings.push(("The apply reboots the VM", detail.to_owned()));
        }
        if before.spec.nics == after.spec.nics { Ok(()) } else { self.refuse_missing_networks(&objects[1]) }
    }

    /// The cluster accepts such a VM, and lets it wait for its network.
    fn refuse_missing_networks(&self, object: &Object) -> Result<(), Fault> {
        let Object::Vm(vm) = object else { return Ok(()) };
        let is_planned = |name: &Name| self.seen().pending.contains(Kind::Network, name.as_str());
        match vm.status.missing_networks.iter().find(|name| !is_planned(name)) {
            Some(name) => {
                Err(Fault::new(ErrorCode::NotFound, format!("the VM's project has no network {name}")))
            }
            None => Ok(()),
        }
    }

    /// Is the refusal about an object that the same plan creates or changes first? The dry run is repeated after that.
    fn may_pass_later(&self, fault: &Fault, own: Kind, config: &Value) -> bool {
        let is_other = |kind: Kind, name: &str| kind != own || config["name"] != name;
        let details = &fault.details;
        let refers_to = |name: &str| {
            entries(config).any(|(key, value)| key != "name" && contains(value, &|inner| inner == name))
        };
        self.seen().pending.all().any(|(ref kind, ref name)| match (kind, fault.code) {
            (_, ErrorCode::AlreadyExists) => false,
            (Kind::Project, ErrorCode::QuotaExceeded | ErrorCode::NotFound) => details.names(*kind, name),
            (Kind::Project, _) | (_, ErrorCode::QuotaExceeded) => false,
            (Kind::Network, ErrorCode::InvalidArgument) => {
                details.field.as_ref().is_some_and(|field| field.starts_with("spec.nics")) && refers_to(name)
            }
            // A refusal that names no object may be about any other one that the configuration refers to.
            _ => {
                details.object.as_ref().map_or_else(|| is_other(*kind, name), |object| object.name == *name)
                    && refers_to(name)
            }
        })
    }
}

/// The old object still has its name, addresses and share of the quota. So only some refusals say anything about the new one.
async fn rehearse_successor(cluster: &Cluster, mut object: Object) -> Result<Option<Object>, Fault> {
    if let Object::Volume(volume) = &object {
        let sector_bytes = volume.spec.sector_bytes.or(volume.spec.usual_sector_bytes());
        VolumeSpec { sector_bytes, ..volume.spec.clone() }.validate()?;
    }
    object.set_name(Name::with_tail("plan", &Uuid::new_v4().simple().to_string())?);
    match cluster.rehearse_creation(object).await {
        Err(fault) if matches!(fault.code, ErrorCode::NotFound | ErrorCode::Forbidden) => Err(fault),
        created => Ok(created.ok()),
    }
}

/// Without `project`, a replacement goes to the project of whoever applies it, where the same names mean other volumes and groups.
fn refuse_move(
    resource: &Resource,
    created: &Object,
    planned: &Value,
    replaced: &Value,
) -> Result<(), Invalid> {
    let field =
        resource.block.field("project").filter(|_| !replaced.is_null() && !planned["project"].is_string());
    match field.and_then(|field| field.effective(replaced).as_str()) {
        Some(old) if created.project().is_none_or(|new| new.as_str() != old) => Err(Invalid::new(
            "project",
            format!("is not set, so the replacement would leave {old}"),
            "a project in the resource or the provider block",
        )),
        _ => Ok(()),
    }
}

/// To the cluster, `default` also stands for a member's only project.
fn refuse_other_project(created: &Object, planned: &Value) -> Result<(), Invalid> {
    match planned["project"].as_str().zip(created.project()) {
        Some((wanted, own)) if wanted != own.as_str() => Err(Invalid::new(
            "project",
            format!("is {wanted}, but the provider works in {own}"),
            own.as_str(),
        )),
        _ => Ok(()),
    }
}

/// Changes that leave data where the configuration does not suggest it.
fn disk_warnings(vm: &str, before: &Vm, after: &Vm) -> impl Iterator<Item = (&'static str, String)> {
    let with_data = before.spec.disks.iter().filter(|disk| disk.is_own() && !before.status.is_unstarted());
    with_data.filter_map(move |disk| {
        let name = &disk.name;
        match after.spec.disks.iter().find(|other| other.name == *name) {
            None => Some((
                "A disk is detached",
                format!(
                    "Its data stays until the VM is deleted, or until `dunlin vm discard-disk {vm} {name}`."
                ),
            )),
            Some(same) if same.has_source_of(disk) => None,
            Some(_) => Some((
                "A disk keeps its data",
                format!("A source applies only to a new disk. To get one, rename {name} or replace the VM."),
            )),
        }
    })
}

fn first_boot_warning(prior: &Value, planned: &Value) -> Option<(&'static str, String)> {
    let name = ["cloud_init", "ignition"]
        .into_iter()
        .find(|name| !planned[name].is_null() && prior[name] != planned[name])?;
    let detail = format!(
        "A guest that has booted ignores most changes of {name}, such as packages, users, keys and commands, even after a reboot. \
         To apply them, use -replace or lifecycle.replace_triggered_by."
    );
    (!prior.is_null()).then_some(("This change takes effect only at a VM's first boot", detail))
}

/// The refusal of a name that is somebody else's.
pub(super) fn taken(resource: &Resource, planned: &Value) -> Fault {
    let (noun, path) = (type_name(resource.kind), resource.path(planned));
    let advice = format!("choose another name, or import it with the id {path:?}");
    Fault::new(
        ErrorCode::AlreadyExists,
        format!("{noun} {path} already exists, and this resource did not create it; {advice}"),
    )
}

/// The planned state for a dry run. None: too little of it is known yet.
fn known_part(instance: &Instance, config: &Value, planned: &Value) -> Option<Value> {
    let mut known = planned.clone();
    for (name, _) in entries(config).filter(|(_, value)| has_unknown(value)) {
        known[name] = INDEPENDENT.contains(&name.as_str()).then(|| instance.state[name].clone())?;
    }
    Some(known)
}

/// A VM's template is read once, so that later versions do not change the VM.
pub(super) async fn load_base(
    cluster: &Cluster,
    instance: &mut Instance,
    config: &Value,
) -> Result<(), Failure> {
    let Instance { resource, state, private: Private { base, .. }, warnings } = instance;
    match config["template"].as_str() {
        Some(name) if state.is_null() => {
            *base = resource.block.read(&json!(template::spec_of(&cluster.session, name, false).await?));
        }
        // Nobody knows from which version an imported VM was made, so it stands in for its template.
        Some(_) if state["template"].is_null() => {
            *base = resource.block.build(|field| {
                let is_inherited =
                    field.key().is_some() && (field.name == "disk" || config[&field.name].is_null());
                if is_inherited { state[&field.name].clone() } else { Value::Null }
            });
            base["nic"].as_array_mut().into_iter().flatten().for_each(|nic| nic["mac"] = Value::Null);
            let detail = "It keeps its disks, and the attributes and blocks that are not configured. They only leave the state.";
            warnings.push(("The template is not applied to an existing VM", detail.to_owned()));
        }
        _ => {}
    }
    if resource.kind == Kind::Vm {
        base["power"] = "running".into();
    }
    Ok(())
}
