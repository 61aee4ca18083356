//! One VM of a self-test, and the requests that its guest serves on the console. `charts/selftest/init` is the other end.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::console::ConsoleMode;
use dunlin_model::ha::HaSpec;
use dunlin_model::selftest::SelftestCheck as Check;
use dunlin_model::vm::{
    Boot, Disk, DiskFormat, DiskSource, FileRef, Nic, NicNetwork, Power, RestartPolicy, Uefi, Vm, VmPhase,
    VmSpec,
};
use dunlin_model::{ErrorCode, Fault, Kind, Labels, Metadata, Name, Object, Revision, VmId};
use dunlin_state::State;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use uuid::Uuid;

use super::super::steps::{Steps, Stop, new_object};
use super::objects;
use super::plan::{GuestSpec, Step};
use crate::calls::call::Call;
use crate::calls::consoles::{self, ConsoleRequest};
use crate::calls::writes::{Ask, Patched};
use crate::mint;

/// Enough for UEFI firmware and the kernel.
const MEM_MIB: u64 = 256;
/// The guest writes only its first block.
const DISK_MIB: u64 = 4;
/// Limit for anything that a step waits for. A boot takes seconds, and ten times as long in a host that is itself emulated.
pub(super) const WAIT_LIMIT: Duration = Duration::from_secs(180);
/// Limit for a VM to get its host: longer than the host takes to delete the VM before it.
const PLACEMENT_LIMIT: Duration = Duration::from_secs(20);
/// A request is repeated so often, since a guest that boots loses its input.
const REPEAT_INTERVAL: Duration = Duration::from_millis(300);
/// The console is opened again after so long. An agent that is killed while it is being opened never responds.
const EXCHANGE_LIMIT: Duration = Duration::from_secs(30);
/// So much of the console's output is searched for a response.
const OUTPUT_BYTES_MAX: usize = 4_096;

pub(super) struct Guest<'a> {
    pub(super) steps: &'a Steps,
    /// The step that it serves now.
    pub(super) step: &'a Step,
    pub(super) uid: VmId,
    pub(super) name: Name,
}

pub(super) fn failure(message: impl Into<String>) -> Stop {
    Fault::new(ErrorCode::WrongState, message.into()).into()
}

async fn vm_spec(steps: &Steps, guest: &GuestSpec) -> Result<VmSpec, Fault> {
    let GuestSpec { host, driver, arch, has_kernel, check, subject } = guest.clone();
    let image = |file| objects::image(steps, file, arch);
    let mut spec = VmSpec::new(MEM_MIB);
    (spec.project, spec.driver, spec.arch, spec.power) =
        (objects::project(steps)?, driver, Some(arch), Power::Running);
    let mut disk = Disk::new("vda".parse()?, DiskSource::EmptyMib(DISK_MIB));
    if has_kernel {
        let (kernel, initrd) = (FileRef::Image(image("kernel")?), Some(FileRef::Image(image("initrd")?)));
        spec.boot = Boot::Kernel { kernel, initrd, cmdline: objects::cmdline(&steps.node, arch).await? };
    } else {
        (disk.source, disk.format) = (DiskSource::Image(image("root")?), DiskFormat::Raw);
    }
    spec.restart = RestartPolicy::Never;
    match check {
        Check::Uefi => spec.uefi = Some(Uefi::default()),
        // On Arm the kernel finds a TPM only through the firmware.
        Check::Tpm => (spec.tpm, spec.uefi) = (true, (!arch.is_x86()).then(Uefi::default)),
        Check::Pool => disk.pool = subject,
        Check::Network => {
            spec.nics
                .extend(subject.map(|name| Nic { network: NicNetwork::Network(name), ..Nic::default() }));
        }
        Check::Drill => (disk.pool, spec.restart) = (subject, RestartPolicy::OnCrash),
        _ => {}
    }
    spec.disks.push(disk);
    spec.placement.tolerates =
        steps.node.replica.read().host_named(&host).map(|host| host.spec.taints.clone()).unwrap_or_default();
    (spec.placement.host, spec.placement.no_balancing) = (Some(host), true);
    Ok(spec)
}

impl<'a> Guest<'a> {
    pub(super) async fn create(steps: &'a Steps, guest: &GuestSpec, step: &'a Step) -> Result<Self, Stop> {
        let (name, spec) = (objects::new_name(steps)?, vm_spec(steps, guest).await?);
        let vm = new_object(Metadata::new(name.clone(), VmId(Uuid::nil()), Labels::new()), spec.into());
        Ok(Self { steps, step, uid: VmId(objects::write(steps, Ask::Create(Object::Vm(vm))).await?), name })
    }

    /// If this fails, the clean-up of the task deletes the VM.
    pub(super) async fn delete(self) {
        let _ = objects::delete(self.steps, Kind::Vm, self.uid.0).await;
    }

    pub(super) fn vm(&self) -> Result<Vm, Stop> {
        self.steps.node.replica.read().vm(self.uid).cloned().ok_or_else(|| failure("its VM was deleted"))
    }

    /// Waits until `result` has one.
    pub(super) async fn wait<T>(
        &self,
        (what, limit): (&str, Duration),
        result: impl Fn(&State) -> Option<Result<T, String>>,
    ) -> Result<T, Stop> {
        let found = async {
            let mut views = self.steps.node.replica.watch();
            loop {
                let view = views.borrow_and_update().clone();
                if let Some(result) =
                    self.step.withdrawn(&view).map(|verdict| Err(verdict.message)).or_else(|| result(&view))
                {
                    return Ok(result);
                }
                views.changed().await.map_err(crate::fault::internal)?;
            }
        };
        match tokio::time::timeout(limit, self.steps.unless_cancelled(found)).await {
            Ok(result) => result?.map_err(failure),
            Err(_) => Err(failure(format!("{what} has taken over {} s{}", limit.as_secs(), self.reason()))),
        }
    }

    /// What the VM shows, as the end of a message.
    fn reason(&self) -> String {
        let message = self.vm().map(|vm| vm.status.message).unwrap_or_default();
        if message.is_empty() { message } else { format!(": {message}") }
    }

    pub(super) async fn until_phase(
        &self,
        limit: (&str, Duration),
        is_wanted: impl Fn(VmPhase) -> bool,
    ) -> Result<(), Stop> {
        self.wait(limit, |state| match state.vm(self.uid).map(|vm| &vm.status) {
            None => Some(Err("its VM was deleted".to_owned())),
            Some(status) if status.phase == VmPhase::Failed || status.halted.is_some() => {
                Some(Err(status.message.clone()))
            }
            Some(status) => is_wanted(status.phase).then_some(Ok(())),
        })
        .await
    }

    pub(super) async fn until_running(&self) -> Result<(), Stop> {
        let is_placed = |phase| !matches!(phase, VmPhase::Pending | VmPhase::Stopped);
        match self.until_phase(("finding room", PLACEMENT_LIMIT), is_placed).await {
            Err(Stop::Failed(fault)) if self.vm()?.status.phase == VmPhase::Pending => {
                Err(Fault { code: ErrorCode::NoCapacity, ..fault }.into())
            }
            placed => placed,
        }?;
        self.until_phase(("the start", WAIT_LIMIT), |phase| phase == VmPhase::Running).await
    }

    pub(super) async fn set_power(&self, power: Power) -> Result<(), Stop> {
        let ask = Ask::SetPower { vm: self.uid.to_string(), power, revision: Revision(0) };
        objects::write(self.steps, ask).await.map(drop)
    }

    /// Lets the VM leave its host, for hosts with these taints. `ha` is its new high availability.
    pub(super) async fn unpin(&self, taints: serde_json::Value, ha: Option<HaSpec>) -> Result<(), Stop> {
        let patch = json!({"spec": {"ha": ha, "placement": {"host": null, "tolerates": taints}}});
        let patched = Patched { kind: Kind::Vm, name: self.uid.to_string(), patch, revision: Revision(0) };
        objects::write(self.steps, Ask::Patch(patched)).await.map(drop)
    }

    /// Has the guest write a new token to its disk, and returns that.
    pub(super) async fn write_token(&self) -> Result<String, Stop> {
        let token = mint::suffix();
        self.request(&format!("write {token}")).await?;
        self.expect_token(&token).await.map(|()| token)
    }

    pub(super) async fn expect_token(&self, token: &str) -> Result<(), Stop> {
        match self.request("read").await? {
            found if found == token => Ok(()),
            found => Err(failure(format!("the guest has read {found:?} from its disk instead of {token:?}"))),
        }
    }

    /// Sends a request, and returns the response. It gives up when the guest ends or is halted.
    pub(super) async fn request(&self, request: &str) -> Result<String, Stop> {
        let id = mint::suffix();
        let response = async {
            loop {
                // The console is not there for a moment after a revert or a migration.
                match tokio::time::timeout(EXCHANGE_LIMIT, self.exchange(&id, request)).await.ok().flatten() {
                    Some(response) => return response.map_err(failure),
                    None => tokio::time::sleep(REPEAT_INTERVAL).await,
                }
            }
        };
        let ended =
            self.until_phase(("the response of the guest", WAIT_LIMIT), |phase| phase == VmPhase::Stopped);
        tokio::select! {
            response = response => response,
            ended = ended => ended.and(Err(failure("the guest has ended"))),
        }
    }

    async fn exchange(&self, id: &str, request: &str) -> Option<Result<String, String>> {
        let line = format!("\n{id} {request} end\n").into_bytes();
        let lines = stream::unfold(Duration::ZERO, move |pause| {
            let line = line.clone();
            async move {
                tokio::time::sleep(pause).await;
                Some((line, REPEAT_INTERVAL))
            }
        });
        let call = Call::on_behalf_of(Arc::new(self.steps.caller.clone()), WAIT_LIMIT);
        let console =
            ConsoleRequest { vm: self.uid.to_string(), mode: ConsoleMode::Interactive, places: Vec::new() };
        let mut parts =
            Box::pin(consoles::open(&self.steps.node, &call, console, Box::pin(lines))).await.ok()?;
        let mut output = Vec::new();
        loop {
            output.extend(parts.next().await?.ok()?.data);
            if let Some(response) = response_in(&String::from_utf8_lossy(&output), id) {
                return Some(response);
            }
            output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
        }
    }
}

/// The response to request `id`: a whole line `ID ok TEXT` or `ID error TEXT`.
fn response_in(output: &str, id: &str) -> Option<Result<String, String>> {
    let text =
        |status| Some(output.split_once(&format!("{id} {status} "))?.1.split_once('\n')?.0.trim().to_owned());
    text("ok").map(Ok).or_else(|| text("error").map(Err))
}

#[cfg(test)]
mod tests {
    use super::response_in;

    #[test]
    fn only_a_whole_response_to_the_request_counts() {
        assert_eq!(response_in("b read end\r\na ok old\r\nb ok ne", "b"), None);
        assert_eq!(response_in("boot\x1b[0mb ok new\r\n", "b"), Some(Ok("new".to_owned())));
        assert_eq!(response_in("b error no disk\n", "b"), Some(Err("no disk".to_owned())));
    }
}
