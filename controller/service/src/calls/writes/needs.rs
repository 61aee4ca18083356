//! The feature level that a write needs, as far as the request alone says it.
//!
//! A leader of an older release could not read a newer request, so it must not be sent one. Every controller refuses it with the same
//! message.

use dunlin_model::{Kind, Level};

use super::{Applied, Ask, Deletion, Patched};

impl Ask {
    /// The feature level from which on every controller can read such a request.
    pub(super) fn needs(&self) -> Level {
        match self {
            Self::Create(object) | Self::Update(object) => object.level(),
            Self::CloneVm { .. } => Level::CLONES,
            Self::Transfer { .. } => Level::TRANSFERS,
            Self::Restore(request) if request.instant_mib_s.is_some() => Level::SITES,
            Self::Restore(_) => Level::BACKUPS,
            Self::StartTask { kind, act, .. } => act.level().max(since(*kind)),
            Self::Delete(asked) if asked.is_of_template() => Level::WORKFLOWS,
            Self::Cancel { kind, .. }
            | Self::Patch(Patched { kind, .. })
            | Self::Apply(Applied { kind, .. })
            | Self::Delete(Deletion { kind, .. }) => since(*kind),
            Self::PauseTask { .. } => Level::MAINTENANCE,
            Self::Migrate(asked) => asked.limits.level(),
            Self::SetPower { .. } | Self::Adopt(_) | Self::Release { .. } | Self::Decide { .. } => {
                Level::OLDEST
            }
        }
    }
}

fn since(kind: Kind) -> Level {
    kind.facts().since
}

#[cfg(test)]
mod tests {
    use dunlin_model::task::Act;

    use super::*;

    /// Requests about what older releases do not have need the level that brought it; others need none.
    #[test]
    fn new_words_need_their_level() {
        let check = |ask: Ask, needs| assert_eq!(ask.needs(), needs, "{ask:?}");
        let delete = |kind| Ask::Delete(Deletion::of(kind, "x".into()));
        let start = |kind, act| Ask::StartTask { kind, name: "x".into(), act };
        check(delete(Kind::Vm), Level::OLDEST);
        check(delete(Kind::Pool), Level::POOLS);
        check(delete(Kind::Volume), Level::VOLUMES);
        check(start(Kind::Host, Act::Drain), Level::OLDEST);
        check(start(Kind::Pool, Act::CheckBackups { verify: false }), Level::BACKUPS);
        let disk = "vda".parse().unwrap();
        check(
            start(Kind::Vm, Act::MoveDisk { disk, pool: None, host: None, bandwidth_mib_s: 0 }),
            Level::DISK_MOVES,
        );
        check(Ask::Cancel { kind: Kind::Task, name: "x".into() }, Level::OLDEST);
    }
}
