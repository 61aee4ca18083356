//! What the admins of a site do and what breaks there, chosen at random from the seed.

use dunlin_model::observed::EndCause;
use dunlin_model::recovery_plan::{SiteAction, SiteTask};
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::Power;
use dunlin_model::workflow::Actor;
use dunlin_model::{Kind, TaskId, VmId};
use dunlin_state::{Command, Write};

use super::{Link, PLAN, POOL, Pair, Planted, Site, pool_name, vms};

impl Site {
    pub(super) fn failover_task(&self) -> Option<TaskId> {
        let mut tasks = self.world.state.active_tasks();
        tasks.find(|task| matches!(task.spec.act, Act::Site(_))).map(|task| task.metadata.uid)
    }

    fn change_leader(&mut self) {
        self.world.change_leader();
        self.failovers.clear();
    }

    /// An agent keeps nothing on disk of what it has seen of the pool.
    fn forget_pool(&mut self, index: usize) {
        self.world.hosts[index].capabilities = super::super::capabilities();
    }
}

impl Pair {
    pub(super) fn write(&mut self, at: usize, write: Write) -> bool {
        let key = self.rng.uuid().to_string();
        self.sites[at].world.commit(&Command::Write { key, write })
    }

    pub(super) fn users(&mut self, at: usize) {
        if !self.sites[at].is_powered {
            return;
        }
        let uid = self.rng.pick(&Vec::from_iter(vms())).unwrap();
        let is_claimed = self.sites[at].world.state.site_bar(uid).is_some();
        let only = self.rng.chance(40).then_some(uid);
        match self.rng.below(2_000) {
            0..=13 => self.order(at, only, SiteAction::Planned),
            14..=21 => self.order(at, only, SiteAction::Forced),
            22..=25 => {
                if let Some(uid) = self.sites[at].failover_task() {
                    self.write(at, Write::CancelTask { uid });
                    self.note(at, "cancelled", uid);
                }
            }
            26..=125 => {
                let is_refused = !self.write(at, Write::SetPower { uid, power: Power::Running });
                self.cases.extend((is_refused && is_claimed).then_some(("start refused", 1)));
            }
            126..=135 => drop(self.write(at, Write::SetPower { uid, power: Power::Stopped })),
            136..=138 => drop(self.write(at, Write::SetPower { uid, power: Power::Paused })),
            139..=142 => self.sites[at].world.task(Act::Shutdown { timeout_s: 10 }, Kind::Vm, uid.0),
            143 => self.sites[at].world.task(Act::Save, Kind::Vm, uid.0),
            _ => {}
        }
    }

    /// Orders a failover of this VM, or of all.
    pub(super) fn order(&mut self, at: usize, vm: Option<VmId>, action: SiteAction) {
        let name = vm.and_then(|vm| self.sites[0].world.state.vm(vm)).map(|vm| vm.metadata.name.clone());
        let request = SiteTask { action, vms: name.into_iter().collect(), at: None };
        let (kind, uid) =
            if self.sites[at].is_owner { (Kind::Pool, POOL.0) } else { (Kind::RecoveryPlan, PLAN) };
        let spec = TaskSpec { act: Act::Site(request.into()), kind, uid, name: pool_name() };
        let actor = Actor { name: "admin".to_owned(), user: None, roles: Default::default(), project: None };
        let (uid, name) =
            (TaskId(self.rng.uuid()), format!("site{}", self.sites[at].world.index).parse().unwrap());
        let is_second = self.sites[at].failover_task().is_some();
        if self.write(at, Write::StartWorkflow { uid, name, spec, actor }) == is_second {
            self.fail(at, "exactly one failover at a time must be accepted");
        }
        self.note(at, if is_second { "ordered twice" } else { "ordered" }, format!("{action:?}"));
    }

    pub(super) fn faults(&mut self, at: usize) {
        let site = &mut self.sites[at];
        let index = usize::try_from(self.rng.below(site.world.hosts.len() as u64)).unwrap();
        let is_failing_over = !site.failovers.is_empty();
        let case = |plain, in_failover| if is_failing_over { in_failover } else { plain };
        match self.rng.below(4_000) {
            0..=6 if site.link == Link::Up => {
                site.link = Link::Failing;
                self.note(at, case("link cut", "link cut in a failover"), "");
            }
            7..=36 if site.link == Link::Failing => site.link = Link::Down,
            37..=56 if site.link != Link::Up => {
                site.link = Link::Up;
                self.note(at, "link is back", "");
            }
            57..=80 if !site.is_powered => self.restore_power(at),
            _ if !site.is_powered => {}
            81..=84 => {
                self.cut_power(at);
                self.note(at, case("power cut", "power cut in a failover"), "");
            }
            85..=92 => {
                site.change_leader();
                self.note(at, case("leader changes", "leader changes in a failover"), "");
            }
            93..=100 => site.world.disconnect(index),
            101..=106 => {
                site.world.disconnect(index);
                site.world.hosts[index].crash_agent();
                site.forget_pool(index);
            }
            107..=126 => {
                let vm = self.rng.pick(&Vec::from_iter(vms())).unwrap();
                site.world.hosts[index].end(vm, EndCause::Died, "killed");
            }
            127..=800 if !site.world.hosts[index].agent_up => site.world.boot(index),
            _ => {}
        }
    }

    pub(super) fn cut_power(&mut self, at: usize) {
        let site = &mut self.sites[at];
        site.change_leader();
        site.is_powered = false;
        for index in 0..site.world.hosts.len() {
            site.world.hosts[index].lose_power();
            if self.planted != Some(Planted::StaleRecords) {
                site.forget_pool(index);
            }
        }
    }

    /// The controllers come first, and the hosts one by one. The link often takes longer.
    pub(super) fn restore_power(&mut self, at: usize) {
        let claimed = vms().filter(|vm| self.is_claimed_in_pool(at, *vm)).collect();
        let site = &mut self.sites[at];
        site.change_leader();
        (site.is_powered, site.claimed_at_return) = (true, claimed);
        if site.link == Link::Up && self.rng.chance(30) {
            site.link = Link::Failing;
        }
        let has_claim = !site.claimed_at_return.is_empty();
        self.note(at, if has_claim { "returns to a claim" } else { "power is back" }, "");
    }

    /// Begins phase 2.
    pub(super) fn heal(&mut self) {
        for at in 0..self.sites.len() {
            if !self.sites[at].is_powered {
                self.restore_power(at);
            }
            self.sites[at].link = Link::Up;
            self.sites[at].world.calm();
            self.note(at, "healed", "");
        }
    }
}
